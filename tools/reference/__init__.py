"""The generators of the reference pages (`make docs`).

Each module has a `render_page` that returns the text of its `PAGE_FILE`, built from the code that defines the
items. `markdown.py` converts the plain text of help texts, comments and docstrings for all of them.
"""
