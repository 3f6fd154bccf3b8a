//! Integration tests: every object that the API stores can be decoded into k8s-openapi's structs.

mod kinds;
