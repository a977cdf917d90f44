"""Finds and checks plugins, and looks up the services that they provide. The core's own plugin is here, too."""
