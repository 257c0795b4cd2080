"""What the commands are built from: options, input, output and exit codes."""
