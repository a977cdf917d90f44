"""Containers and helpers that know nothing of addresses; core and plugins both use them."""
