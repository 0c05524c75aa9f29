"""The code of `deploy/package`.

Each kind of package is a module with one function, `build(release, out)`. It writes one file or directory into the
empty directory `out`, and returns its path. `release` provides the contents, and `archive` writes them reproducibly.
"""
