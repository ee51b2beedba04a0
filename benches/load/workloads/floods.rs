//! Measures one client's gets while another connection floods the server with HTTP/2 frames.
//!
//! The result is the client's p99 as a multiple of its p99 before the flood. The flood sends as
//! fast as the server reads, and reconnects when it is disconnected.

use std::io;
use std::time::Duration;

use stele::proto::etcdserverpb::RangeRequest;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::awake::Awake;
use crate::frames::{self, END_STREAM, frame, headers};
use crate::lean;
use crate::measure::{Sample, Timing};
use crate::target::Target;
use crate::workloads::accounts;
use crate::workloads::fairness::on_own_thread;
use crate::workloads::points::{self, Point};

const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The header block of a get request. It refers to HPACK table entries that the connection's first
/// request has added.
const GET: &[u8] = &[0x83, 0x86, 0xc0, 0xbf, 0xbe];

/// Makes the next frames of a flood, given an unused stream id. Stream 1 is open.
pub type Flood = fn(u32) -> Vec<u8>;

pub const FLOODS: [(&str, Flood); 10] = [
    ("rapid-resets", |id| {
        [headers(id, 0, GET), frames::cancel(id)].concat()
    }),
    ("provoked-resets", |id| {
        [headers(id, 0, GET), frames::window_update(id, 0)].concat()
    }),
    ("continuations", |id| match id {
        3 => frame(frames::HEADERS, 0, 3, GET),
        _ => frame(frames::CONTINUATION, 0, 3, &[]),
    }),
    ("header-fields", |id| {
        headers(id, 0, &[GET, &[0x90; 20_000]].concat())
    }),
    ("table-resizes", |id| headers(id, 0, &[0x20; 1000])),
    ("pings", |_| frame(frames::PING, 0, 0, &[0; 8])),
    ("settings", |_| frames::setting(1, 4096)),
    ("priorities", |id| frame(frames::PRIORITY, 0, id, &[0; 5])),
    ("empty-data", |_| frame(frames::DATA, 0, 1, &[])),
    ("unread-gets", |id| {
        let get = lean::with_prefix(&RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        });
        [
            headers(id, 0, GET),
            frame(frames::DATA, END_STREAM, id, &get),
        ]
        .concat()
    }),
];

pub async fn run(target: &Target, flood: Flood, timing: Timing) -> Sample {
    let get = Point::Get {
        is_serializable: false,
    };
    let _awake = Awake::keep();
    let alone = points::run(target, get, 1, timing).await;
    let address = target.server.url().replace("http://", "");
    let flooding = on_own_thread(async move {
        let forever = async {
            loop {
                let socket = TcpStream::connect(&address)
                    .await
                    .expect("the server listens");
                // Ignore errors, because the server is allowed to close a connection that floods
                // it.
                let _ = send(socket, flood).await;
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        };
        tokio::select! {
            () = forever => {}
            () = tokio::time::sleep(timing.warm_up + timing.measured) => {}
        }
    });
    let beside = points::run(target, get, 1, timing).await;
    flooding.join().expect("the flood ends");
    accounts::compared(beside, &alone)
}

async fn send(mut socket: TcpStream, flood: Flood) -> io::Result<()> {
    // Keep the send buffer small. Filling a large buffer takes CPU time on the client's side, which
    // would distort the measurement.
    socket2::SockRef::from(&socket).set_send_buffer_size(64 << 10)?;
    let (mut reader, mut writer) = socket.split();
    let fields = [
        (":authority", "localhost"),
        ("content-type", "application/grpc"),
    ];
    let first = headers(1, 0, &frames::post("/etcdserverpb.KV/Range", &fields));
    // A window of 0 keeps the server from sending response bodies.
    let mut bytes = [frames::greeting(0), first].concat();
    let writing = async {
        for id in (3..).step_by(2) {
            bytes.extend(flood(id));
            if bytes.len() >= 16 << 10 {
                writer.write_all(&std::mem::take(&mut bytes)).await?;
            }
        }
        Ok(())
    };
    let mut sink = tokio::io::sink();
    tokio::select! {
        result = writing => result,
        result = tokio::io::copy(&mut reader, &mut sink) => result.map(drop),
    }
}
