//! Tests the token check of `/members/promote/` on the peer port, which scripts cannot reach.

use crate::open_methods::{ANN, ROOT, enable_auth};
use crate::support::web::Web;
use crate::target::Target;
use crate::watch_rights::post;

/// The member does not exist, so a request that passes the check gets 404, as in etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_promotion_needs_the_token_of_root() {
    let server = Target::single(&["--unsafe-no-fsync"]).await;
    let status_with = async |token: Option<&str>| {
        let mut web = Web::connect(&server.peer_address()).await.unwrap();
        let header = token.map(|token| ("authorization".to_owned(), token.to_owned()));
        let response = web.send("POST", "/members/promote/7", header.as_slice(), "");
        response.await.unwrap().status()
    };
    assert_eq!(status_with(None).await, 404);
    enable_auth(&server).await;
    let ann = post(&server, None, "auth/authenticate", ANN).await;
    for token in [None, Some(""), Some("invalid"), ann["token"].as_str()] {
        assert_eq!(status_with(token).await, 500, "{token:?}");
    }
    let root = post(&server, None, "auth/authenticate", ROOT).await;
    assert_eq!(status_with(root["token"].as_str()).await, 404);
}
