"""Framework integrations. Each module requires the package that it is named after."""
