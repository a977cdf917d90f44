"""The Helm chart: its static files, and the code that makes its templates."""
