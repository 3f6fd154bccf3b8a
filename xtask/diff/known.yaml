# Differences that `cargo xtask diff` tolerates. `compat` is the start of a row in docs/COMPAT.md. `when` holds regular
# expressions for parts of a difference (kind, path, change, request, upstream, engenho); all of them must match.
[]
