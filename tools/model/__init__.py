"""`make model`: check the Spin models of the security guarantees, and tie them to the code.

The `.pml` files are the models. `__main__.py` lists the checks, `spin.py` runs Spin, and `replay.py` performs
a model's steps on real nodes. docs/internals/GUARANTEES.md states the assumptions.
"""
