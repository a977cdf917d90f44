"""Decides which Service gets which address. No I/O."""
