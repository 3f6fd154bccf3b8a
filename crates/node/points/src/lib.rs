//! Recovery points of the whole cluster, and the kit that opens them.
