"""The JSON Schema of a configuration file, for editors and linters."""
