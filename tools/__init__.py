"""Programs for building, checking and releasing Folkmoot. README.md lists them."""
