"""Django management commands: `runleader`."""
