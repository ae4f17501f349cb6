"""The benchmarks (`make bench`). Each result is compared with a limit, or a baseline from the same run."""
