"""Renders the page: from facts to HTML and SVG."""
