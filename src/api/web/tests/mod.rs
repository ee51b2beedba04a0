//! Tests of the routes with a fake member. `tests/it/protocols.rs` tests them on a whole node.

mod heads;
mod routes;

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::gateway::tests::{fake_channel, gateway};
use super::*;
use crate::net::tests::*;
use crate::net::{AllowLists, ClientInfo, GrpcChannel, Origins, Router, response};
