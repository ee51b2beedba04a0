//! The calls that both servers get. Each case has a connection of its own, and they run in turn on
//! one store.

use std::io::Read as _;

use flate2::Compression;
use flate2::bufread::GzEncoder;
use prost::Message;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, LeaseKeepAliveRequest,
    PutRequest, RangeRequest, SnapshotRequest, WatchCancelRequest, WatchCreateRequest,
    WatchRequest,
};
use stele::proto::client::v3electionpb::{CampaignRequest, LeaderRequest};
use stele::proto::client::v3lockpb::LockRequest;

use super::connection::{Connection, with_prefix};
use crate::frames;
use crate::support::client::{Client, PASSWORD, ROOT, Rpc as _};
use crate::support::process::Server;
use crate::support::requests::get_request;

const RANGE: &str = RangeRequest::PATH;
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const WATCH: &str = WatchRequest::PATH;
const KEEP_ALIVE: &str = LeaseKeepAliveRequest::PATH;
const LEADER: &str = "/v3electionpb.Election/Leader";
const OBSERVE: &str = "/v3electionpb.Election/Observe";

const LEASE: i64 = 7;
const OTHER_LEASE: i64 = 8;
const RENEWAL: LeaseKeepAliveRequest = LeaseKeepAliveRequest { id: LEASE };

/// The name of each case, and the transcript of its connection.
pub type Transcripts = Vec<(&'static str, Vec<String>)>;

struct Run {
    url: String,
    /// Prepares the store, and causes events.
    client: Client,
    transcripts: Transcripts,
}

/// Runs all cases. The last ones stop the server.
pub async fn run_all(server: &mut Server) -> Transcripts {
    let mut run = Run {
        url: server.url(),
        client: server.client(),
        transcripts: Vec::new(),
    };
    run.client.grant(LEASE, 600).await;
    run.client.grant(OTHER_LEASE, 600).await;
    for (key, len) in [("small", 10), ("medium", 10_000), ("long", 300_000)] {
        run.client.put(key, vec![b'x'; len]).await;
    }

    run.connections().await;
    run.unary_calls().await;
    run.refused_calls().await;
    run.server_streams().await;
    run.keep_alives().await;
    run.watches().await;
    run.bursts().await;
    run.deadlines().await;
    run.compression().await;
    run.logins().await;
    run.stop(server).await;
    run.transcripts
}

impl Run {
    async fn case(&mut self, name: &'static str, steps: impl AsyncFnOnce(&mut Connection)) {
        println!("{}: {name}", self.url);
        let mut connection = Connection::to(&self.url).await;
        steps(&mut connection).await;
        self.transcripts.push((name, connection.finish().await));
    }

    async fn connections(&mut self) {
        self.case("the settings", async |wire| wire.note_settings())
            .await;

        self.case("five pings without a call", async |wire| {
            wire.write(&frames::frame(frames::PING, 0, 0, &[0; 8]).repeat(5));
            wire.settle().await;
        })
        .await;

        self.case("data after the end of a request", async |wire| {
            wire.open(WATCH, &[]);
            wire.send_last(&watch("unused", 0));
            wire.until_messages(1).await;
            wire.send(&watch("unused", 0));
            wire.until_end().await;
        })
        .await;
    }

    async fn unary_calls(&mut self) {
        self.case("a put", async |wire| wire.call(&put("a")).await)
            .await;

        self.case("gets of three sizes", async |wire| {
            for key in ["small", "medium", "long"] {
                wire.call(&get_request(key)).await;
            }
        })
        .await;

        self.case("a codec in the content type", async |wire| {
            let fields = [("content-type", "application/grpc+proto")];
            wire.call_at(RANGE, &fields, &get_request("small")).await;
            wire.call_at(RANGE, &fields, &get_request("")).await;
        })
        .await;

        self.case("a request that ends with an empty frame", async |wire| {
            wire.open(RANGE, &[]);
            wire.send(&get_request("small"));
            wire.send_data(&[], frames::END_STREAM);
            wire.until_end().await;
        })
        .await;

        self.case("a request that is never ended", async |wire| {
            wire.open(RANGE, &[]);
            wire.send(&get_request("small"));
            wire.until_end().await;
        })
        .await;

        self.case("errors", async |wire| {
            wire.call(&put("")).await;
            wire.call(&future_get()).await;
            wire.call_at(LEADER, &[], &election("nobody")).await;
        })
        .await;
    }

    async fn refused_calls(&mut self) {
        self.case("a text with punctuation", async |wire| {
            let fields = [("grpc-encoding", "a b%c{d}#<e>?`")];
            wire.open_and_close(RANGE, &fields);
            wire.until_end().await;
        })
        .await;

        self.case("an unknown method", async |wire| {
            wire.open_and_close("/etcdserverpb.KV/Unknown", &[]);
            wire.until_end().await;
            wire.open("/unknown.Service/Range", &[]);
            wire.until_end().await;
        })
        .await;

        self.case("a call without a request", async |wire| {
            wire.open(RANGE, &[]);
            wire.send_data(&[], frames::END_STREAM);
            wire.until_end().await;
        })
        .await;

        self.case("a call of only headers", async |wire| {
            wire.open_and_close(RANGE, &[]);
            wire.listen().await;
        })
        .await;

        self.case("a request above the limit", async |wire| {
            wire.open(PutRequest::PATH, &[]);
            wire.send_data(&[0, 1, 0, 0, 0], 0);
            wire.until_end().await;
        })
        .await;
    }

    async fn server_streams(&mut self) {
        self.case("a streamed range", async |wire| {
            wire.call_at(RANGE_STREAM, &[], &get_request("small")).await;
        })
        .await;

        self.case("a streamed range that fails", async |wire| {
            wire.call_at(RANGE_STREAM, &[], &future_get()).await;
        })
        .await;

        self.case("an election without a leader", async |wire| {
            wire.open(OBSERVE, &[]);
            wire.send_last(&election("nobody"));
            wire.listen().await;
        })
        .await;

        let client = self.client.clone();
        self.case("an election with 20 values", async |wire| {
            let campaign = CampaignRequest {
                name: "election".into(),
                lease: LEASE,
                ..CampaignRequest::default()
            };
            let key = client.must(campaign).await.leader.unwrap().key;
            wire.open(OBSERVE, &[]);
            wire.send_last(&election("election"));
            wire.until_messages(1).await;

            let puts = (0..20).map(|_| client.put(key.clone(), "value"));
            futures_util::future::join_all(puts).await;
            wire.until_messages(21).await;
        })
        .await;

        self.case("a snapshot", async |wire| {
            wire.call(&SnapshotRequest {}).await;
        })
        .await;
        // The number and the sizes of its chunks depend on the size of the database.
        let (_, snapshot) = self.transcripts.last_mut().unwrap();
        snapshot.retain(|line| line != "a long message" && !line.starts_with("a message in "));
        snapshot.dedup();
    }

    async fn keep_alives(&mut self) {
        self.case("one keep-alive", async |wire| wire.call(&RENEWAL).await)
            .await;

        self.case("no keep-alive", async |wire| {
            wire.open(KEEP_ALIVE, &[]);
            wire.send_data(&[], frames::END_STREAM);
            wire.until_end().await;
        })
        .await;

        self.case("a stream without a request", async |wire| {
            wire.open(KEEP_ALIVE, &[]);
            wire.listen().await;
            wire.note("the client sends a request");
            wire.send(&RENEWAL);
            wire.until_messages(1).await;
        })
        .await;

        self.case("an invalid first request", async |wire| {
            wire.open(KEEP_ALIVE, &[]);
            wire.send_data(&[0, 1, 0, 0, 0], 0);
            wire.until_end().await;
        })
        .await;

        self.case("an invalid second request", async |wire| {
            wire.open(KEEP_ALIVE, &[]);
            wire.send(&RENEWAL);
            wire.until_messages(1).await;
            wire.send_data(&[0, 1, 0, 0, 0], 0);
            wire.until_end().await;
        })
        .await;
    }

    async fn watches(&mut self) {
        let client = self.client.clone();
        self.case("events of three sizes", async |wire| {
            wire.open(WATCH, &[]);
            wire.send(&watch("watched", 0));
            wire.until_messages(1).await;
            for (number, len) in [10, 10_000, 300_000].into_iter().enumerate() {
                client.put("watched", vec![b'x'; len]).await;
                wire.until_messages(2 + number).await;
            }
        })
        .await;

        self.case("a watch from a past revision", async |wire| {
            wire.open(WATCH, &[]);
            wire.send(&watch("small", 1));
            wire.until_messages(2).await;
        })
        .await;

        self.case("a watcher that is cancelled", async |wire| {
            wire.open(WATCH, &[]);
            wire.send(&watch("unused", 0));
            let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
            wire.send(&WatchRequest {
                request_union: Some(cancel),
            });
            wire.until_messages(2).await;
        })
        .await;

        self.case("a stream that the client resets", async |wire| {
            wire.open(WATCH, &[]);
            wire.send(&watch("unused", 0));
            wire.until_messages(1).await;
            wire.cancel();
            wire.call(&get_request("small")).await;
        })
        .await;

        self.case("a request that has no answer", async |wire| {
            wire.open(WATCH, &[]);
            wire.send(&WatchRequest::default());
            wire.listen().await;
        })
        .await;

        self.case("a half-closed stream without watchers", async |wire| {
            wire.open(WATCH, &[]);
            wire.send_data(&[], frames::END_STREAM);
            wire.listen().await;
        })
        .await;
    }

    async fn bursts(&mut self) {
        self.case("200 keep-alives at once", async |wire| {
            wire.open(KEEP_ALIVE, &[]);
            for _ in 0..200 {
                wire.send(&RENEWAL);
            }
            wire.until_messages(200).await;
        })
        .await;

        // These events fill several of the turns that a stream gets on its connection.
        let client = self.client.clone();
        self.case("an event for each of 200 watchers", async |wire| {
            wire.open(WATCH, &[]);
            for _ in 0..200 {
                wire.send(&watch("shared", 0));
            }
            wire.until_messages(200).await;
            client.put("shared", vec![b'x'; 3000]).await;
            wire.until_messages(400).await;
        })
        .await;

        self.case("messages that wait for the window", async |wire| {
            wire.set_window(3);
            wire.open(KEEP_ALIVE, &[]);
            for _ in 0..20 {
                wire.send(&RENEWAL);
            }
            wire.until_data(3).await;
            wire.set_window(frames::DEFAULT_WINDOW);
            wire.until_messages(20).await;
        })
        .await;
    }

    async fn deadlines(&mut self) {
        let deadline = [("grpc-timeout", "700m")];
        let lock = |lease| LockRequest {
            name: "lock".into(),
            lease,
        };
        self.client.must(lock(LEASE)).await;
        self.case("a call at its deadline", async |wire| {
            wire.call_at(LockRequest::PATH, &deadline, &lock(OTHER_LEASE))
                .await;
        })
        .await;

        self.case("a stream at its deadline", async |wire| {
            wire.call_at(WATCH, &deadline, &watch("unused", 0)).await;
        })
        .await;
    }

    async fn compression(&mut self) {
        let gzip = [("grpc-encoding", "gzip")];
        self.case("a compressed call", async |wire| {
            wire.open(RANGE, &gzip);
            wire.send_data(&compressed(&get_request("small")), frames::END_STREAM);
            wire.until_end().await;
        })
        .await;

        self.case("a compressed stream", async |wire| {
            wire.open(KEEP_ALIVE, &gzip);
            wire.send_data(&compressed(&RENEWAL), frames::END_STREAM);
            wire.until_end().await;
        })
        .await;
    }

    async fn logins(&mut self) {
        let user = AuthUserAddRequest {
            name: ROOT.to_owned(),
            password: PASSWORD.to_owned(),
            ..AuthUserAddRequest::default()
        };
        let role = AuthUserGrantRoleRequest {
            user: ROOT.to_owned(),
            role: ROOT.to_owned(),
        };
        self.client.must(user).await;
        self.client.must(role).await;
        self.client.must(AuthEnableRequest {}).await;

        let token = [("token", "expired.1")];
        self.case("an expired token", async |wire| {
            wire.call_at(RANGE, &token, &get_request("small")).await;
            wire.call_at(KEEP_ALIVE, &token, &RENEWAL).await;
            wire.call_at(SnapshotRequest::PATH, &token, &SnapshotRequest {})
                .await;
        })
        .await;
    }

    async fn stop(&mut self, server: &mut Server) {
        let root = self.client.clone().log_in(ROOT).await.unwrap();
        let token = root.token.unwrap();
        let token = [("token", token.as_str())];

        let mut idle = Connection::to(&self.url).await;
        idle.call_at(RANGE, &token, &get_request("small")).await;
        let mut busy = Connection::to(&self.url).await;
        busy.open(KEEP_ALIVE, &token);
        busy.send(&RENEWAL);
        busy.until_messages(1).await;

        tokio::join!(server.stop(), idle.until_closed(), busy.until_closed());
        self.transcripts
            .push(("a stop of an idle connection", idle.finish().await));

        // GOAWAY has no fixed place among the frames of a stream, and the idle connection shows it.
        let mut lines = busy.finish().await;
        lines.retain(|line| !line.starts_with("GOAWAY"));
        self.transcripts.push(("a stop with an open stream", lines));
    }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        ..PutRequest::default()
    }
}

fn future_get() -> RangeRequest {
    RangeRequest {
        revision: 1_000_000,
        ..get_request("small")
    }
}

fn watch(key: &'static str, start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest {
        key: key.into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

fn election(name: &'static str) -> LeaderRequest {
    LeaderRequest { name: name.into() }
}

fn compressed(message: &impl Message) -> Vec<u8> {
    let plain = message.encode_to_vec();
    let mut packed = Vec::new();
    GzEncoder::new(&plain[..], Compression::fast())
        .read_to_end(&mut packed)
        .unwrap();
    with_prefix(1, &packed)
}
