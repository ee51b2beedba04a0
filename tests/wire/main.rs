//! Compares what etcd and stele send, below the libraries of gRPC and HTTP.
//!
//! Those libraries hide frames, chunks and the spelling of headers, but some clients depend on
//! them. [`grpc`] compares HTTP/2 frames, and [`gateway`] the answers over HTTP/1.1. `make wire`
//! runs both, with the etcd that `STELE_REFERENCE_ETCD` names.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "other tests share the file")]
mod frames;
mod gateway;
mod grpc;
#[path = "../support/mod.rs"]
mod support;
