//! A client on a link of 1 Mbit/s. It watches a key and asks for many pages at once, which keeps
//! the link full for most of the row. It reads all the time, so nothing of it may be cut off.

use std::time::Instant;

use futures_util::future::join_all;
use prost::Message;
use stele::proto::client::etcdserverpb::RangeRequest;

use super::load::{STOCK_KEYS, STOCK_VALUE_BYTES, stock_key, watch};
use super::scene::{LEADER, Scene, TIMEOUT};
use crate::support::client::Client;
use crate::support::proxy::{Mode, Network, Proxy};
use crate::support::requests::get_request;

const BYTES_PER_SECOND: u32 = 125_000;

/// A page has about 50 KB.
const PAGE_KEYS: usize = 6;

pub async fn impose(scene: &Scene<'_>) -> String {
    // A network of two: this process and the leader's client port.
    let (network, here, there) = (Network::new(), 0, 1);
    network.register(here, std::process::id());
    network.set(here, there, Mode::Rate(BYTES_PER_SECOND));
    network.set(there, here, Mode::Rate(BYTES_PER_SECOND));
    let target = scene.cluster.servers[LEADER].address();
    let proxy = Proxy::start(&network, there, &target).expect("the port is free");
    let client = Client::new(&proxy.url()).timeout(2 * scene.scale.duration + TIMEOUT);

    let backlog_bytes = 0.75 * scene.scale.duration.as_secs_f64() * f64::from(BYTES_PER_SECOND);
    let pages = (backlog_bytes as usize).div_ceil(PAGE_KEYS * STOCK_VALUE_BYTES);
    let read = |page: usize| {
        let first = page * PAGE_KEYS % (STOCK_KEYS - PAGE_KEYS);
        let request = RangeRequest {
            range_end: stock_key(first + PAGE_KEYS),
            ..get_request(stock_key(first))
        };
        scene.call(&client, request)
    };
    let started = Instant::now();
    let responses = tokio::select! {
        responses = join_all((0..pages).map(read)) => responses,
        never = watch(scene, &client) => match never {},
    };
    let lengths = responses.iter().flatten().map(Message::encoded_len);
    let rate = lengths.sum::<usize>() as f64 / started.elapsed().as_secs_f64();
    assert!(rate <= f64::from(BYTES_PER_SECOND), "{rate} bytes a second");
    format!("{pages} pages at {:.0} kbit/s", rate * 8.0 / 1e3)
}
