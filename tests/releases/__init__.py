"""What earlier releases have written, read by this one."""
