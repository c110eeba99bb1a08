"""What servers answer, put together for people: the command line and the page say the same."""
