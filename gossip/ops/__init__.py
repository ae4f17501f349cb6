"""Programs for operators, which run beside a node and never inside one."""
