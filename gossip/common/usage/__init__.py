"""The grammar of the command line, which every layer with a command shares: names and the argument parser."""
