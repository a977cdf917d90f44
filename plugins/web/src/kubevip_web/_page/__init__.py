"""Renders the page's data as HTML and SVG."""
