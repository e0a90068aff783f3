"""The command line. `main` lists the commands; each folder holds one section of `--help`."""
