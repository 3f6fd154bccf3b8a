//! Runs a node's volumes: the CSI node service and the data path's supervisor.
