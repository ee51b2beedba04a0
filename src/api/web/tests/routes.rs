//! The responses of the plain HTTP paths, byte for byte.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use axum::extract::Request;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tower::ServiceExt as _;

use super::*;
use crate::proto::etcdserverpb::{AlarmType, Member};
use crate::state::storage::check_may_wait;

const NOT_FOUND: &str = "404 page not found\n";

#[derive(Default)]
pub(super) struct FakeMember {
    status: Mutex<MemberStatus>,
    alarms: Mutex<Vec<AlarmType>>,
    linearizable_error: Mutex<Option<String>>,
    needs_disk: AtomicBool,
    is_refreshed: AtomicBool,
    is_auth_enabled: AtomicBool,
    members: Mutex<Vec<Member>>,
}

impl FakeMember {
    pub(super) fn healthy() -> Arc<FakeMember> {
        let fake = FakeMember::default();
        fake.status.lock().leader = 1;
        fake.status.lock().term = 2;
        Arc::new(fake)
    }
}

impl MemberProbe for FakeMember {
    fn status(&self) -> MemberStatus {
        *self.status.lock()
    }

    fn alarms(&self) -> Vec<AlarmType> {
        self.alarms.lock().clone()
    }

    fn read_local(&self) -> Result<(), String> {
        if self.needs_disk.load(Ordering::Relaxed) {
            check_may_wait("the key is not cached").map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn read_linearizable(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.linearizable_error.lock().clone().map_or(Ok(()), Err) })
    }

    fn members(&self) -> (u64, Vec<Member>) {
        (0x5c5d_d39c_8569_06c6, self.members.lock().clone())
    }

    fn is_auth_enabled(&self) -> bool {
        self.is_auth_enabled.load(Ordering::Relaxed)
    }

    fn cluster_version(&self) -> Option<String> {
        Some("3.7.0".to_owned())
    }

    fn refresh_metrics(&self) {
        self.is_refreshed.store(true, Ordering::Relaxed);
    }
}

fn starting() -> RouteState {
    RouteState::new("3.7.3", "3.7.0")
}

pub(super) fn state(fake: &Arc<FakeMember>) -> RouteState {
    let state = starting();
    state.serve(fake.clone());
    state
}

fn paths(fake: &Arc<FakeMember>) -> Router {
    router(state(fake), Arc::default(), Some(gateway()), None)
}

/// The peer port's paths. etcd's protocol between members is replaced by a stub that returns 404.
fn peer_paths(fake: &Arc<FakeMember>) -> Router {
    let not_found = async |_| Ok(response::not_found().map(tonic::body::Body::new));
    let members = GrpcChannel::new(tower::service_fn(not_found));
    peer_router(state(fake), &Origins::default(), members)
}

async fn get(router: &Router, path: &str) -> (u16, String) {
    let (status, _, body) = ask(router, "GET", path, &[]).await;
    (status, body)
}

async fn check(router: &Router, path: &str, status: u16, body: &str) {
    assert_eq!(get(router, path).await, (status, body.to_owned()), "{path}");
}

async fn ask(
    router: &Router,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> (u16, http::HeaderMap, String) {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::empty()).unwrap();
    let response = router.clone().oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    (parts.status.as_u16(), parts.headers, body)
}

/// As recorded from etcd 3.7.
#[tokio::test]
async fn the_peer_port_shows_members_and_versions_and_no_more() {
    let fake = FakeMember::healthy();
    let voter = Member {
        id: 14_483_362_809_049_966_137,
        peer_ur_ls: vec!["http://127.0.0.1:31980".to_owned()],
        name: "n1".to_owned(),
        client_ur_ls: vec!["http://127.0.0.1:31979".to_owned()],
        is_learner: false,
    };
    let learner = Member {
        id: 2,
        peer_ur_ls: vec!["http://b:1".to_owned()],
        is_learner: true,
        ..Member::default()
    };
    *fake.members.lock() = vec![voter, learner];
    let router = peer_paths(&fake);
    let (status, headers, body) = ask(&router, "GET", "/members", &[]).await;
    let expected = concat!(
        r#"[{"id":14483362809049966137,"peerURLs":["http://127.0.0.1:31980"],"name":"n1","#,
        r#""clientURLs":["http://127.0.0.1:31979"]},"#,
        r#"{"id":2,"peerURLs":["http://b:1"],"isLearner":true}]"#,
        "\n"
    );
    assert_eq!((status, body.as_str()), (200, expected));
    assert_eq!(headers["x-etcd-cluster-id"], "5c5dd39c856906c6");
    let version = r#"{"etcdserver":"3.7.3","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    check(&router, "/version", 200, version).await;
    assert_eq!(get(&router, "/health").await.0, 404);
}

#[tokio::test]
async fn health_reports_its_first_failure() {
    let fake = FakeMember::healthy();
    let check = async |query: &str, reason: &str| {
        let is_healthy = reason.is_empty();
        let (status, end) = if is_healthy { (200, "") } else { (503, "\n") };
        let body = format!(r#"{{"health":"{is_healthy}","reason":"{reason}"}}{end}"#);
        check(&paths(&fake), &format!("/health{query}"), status, &body).await;
    };
    check("", "").await;
    check("?serializable=false", "").await;
    fake.status.lock().leader = 0;
    check("", "RAFT NO LEADER").await;
    check("?serializable=true", "").await;
    fake.status.lock().leader = 1;
    *fake.linearizable_error.lock() = Some("etcdserver: request timed out".into());
    check("", "RANGE ERROR:etcdserver: request timed out").await;
    *fake.alarms.lock() = vec![AlarmType::Nospace];
    check("", "ALARM NOSPACE").await;
    check("?exclude=CORRUPT", "ALARM NOSPACE").await;
    check("?exclude=NOSPACE&serializable=true", "").await;
    *fake.alarms.lock() = vec![AlarmType::None];
    check("?exclude=UNKNOWN", "ALARM UNKNOWN").await;
}

#[tokio::test]
async fn head_gets_the_status_and_headers_of_get() {
    let fake = FakeMember::healthy();
    let router = paths(&fake);
    for path in ["/health", "/livez", "/readyz/non_learner", "/version"] {
        let (_, headers, _) = ask(&router, "GET", path, &[]).await;
        let answer = ask(&router, "HEAD", path, &[]).await;
        assert_eq!(answer, (200, headers, String::new()), "{path}");
    }

    *fake.alarms.lock() = vec![AlarmType::Corrupt];
    for (path, expected) in [("/health", 503), ("/readyz", 503), ("/metrics", 200)] {
        let (status, _, body) = ask(&router, "HEAD", path, &[]).await;
        assert_eq!((status, &*body), (expected, ""), "{path}");
    }
}

#[tokio::test]
async fn other_methods_than_get_and_head_are_refused() {
    let router = paths(&FakeMember::healthy());
    for path in ["/health", "/livez", "/readyz/non_learner", "/version"] {
        let (status, headers, body) = ask(&router, "POST", path, &[]).await;
        assert_eq!((status, &*body), (405, "Method Not Allowed\n"), "{path}");
        assert_eq!(headers["allow"], "GET");
    }
}

#[tokio::test]
async fn checks_are_listed_on_request_and_on_failure() {
    let fake = FakeMember::healthy();
    let router = paths(&fake);
    check(&router, "/livez", 200, "ok\n").await;
    let verbose = "[+]serializable_read ok\nok\n";
    check(&router, "/livez?verbose", 200, verbose).await;
    check(&router, "/readyz/linearizable_read", 200, "ok\n").await;
    check(&router, "/livez/linearizable_read", 404, NOT_FOUND).await;

    *fake.alarms.lock() = vec![AlarmType::Nospace];
    check(&router, "/readyz", 200, "ok\n").await;
    *fake.alarms.lock() = vec![AlarmType::Corrupt];
    fake.status.lock().is_learner = true;
    let failed = "[-]data_corruption failed: alarm activated: CORRUPT\n\
                  [+]serializable_read ok\n\
                  [+]linearizable_read ok\n\
                  [-]non_learner failed: not supported for learner\n\n";
    check(&router, "/readyz", 503, failed).await;
    let excluded = "/readyz?exclude=data_corruption&exclude=non_learner&exclude=fancy";
    check(&router, excluded, 200, "ok\n").await;
    let one = "[-]non_learner failed: not supported for learner\n\n";
    let path = "/readyz/non_learner?exclude=non_learner";
    check(&router, path, 503, one).await;
    check(&router, "/livez?exclude=serializable_read", 200, "ok\n").await;
}

#[tokio::test]
async fn a_member_that_must_read_its_disk_is_alive() {
    let fake = FakeMember::healthy();
    fake.needs_disk.store(true, Ordering::Relaxed);
    check(&paths(&fake), "/livez", 200, "ok\n").await;
}

#[tokio::test]
async fn a_member_that_starts_is_not_healthy() {
    let router = metrics_router(starting(), &Origins::default());
    assert_eq!(get(&router, "/health").await.0, 503);
    let livez = "[-]serializable_read failed: the member is starting\n\n";
    check(&router, "/livez", 503, livez).await;
    assert_eq!(get(&router, "/readyz").await.0, 503);
    assert_eq!(get(&router, "/metrics").await.0, 200);
    assert_eq!(get(&router, "/version").await.0, 404);
}

#[tokio::test]
async fn version_metrics_and_debug_vars_are_served() {
    let fake = FakeMember::healthy();
    let router = paths(&fake);
    let version = r#"{"etcdserver":"3.7.3","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
    check(&router, "/version", 200, version).await;
    let (status, headers, body) = ask(&router, "GET", "/metrics", &[]).await;
    assert_eq!(status, 200);
    let prometheus_text = "text/plain; version=0.0.4; charset=utf-8";
    assert_eq!(headers["content-type"], prometheus_text);
    assert!(body.contains("\netcd_server_has_leader "));
    assert!(fake.is_refreshed.load(Ordering::Relaxed));
    let (_, vars) = get(&router, "/debug/vars").await;
    let vars: serde_json::Value = serde_json::from_str(&vars).unwrap();
    assert_eq!(vars["raft.status"]["term"], 2);
}

#[tokio::test]
async fn origins_and_hosts_are_checked() {
    let fake = FakeMember::healthy();
    let access = AllowLists {
        origins: Origins::parse(&["https://a.example".into()]).unwrap(),
        hosts: vec!["good.example".into(), "::1".into()],
    };
    let router = router(state(&fake), Arc::new(access), None, None);
    let good = ("host", "good.example:2379");
    for (host, status) in [("[::1]:1", 200), ("[::2]:1", 421)] {
        let answer = ask(&router, "GET", "/version", &[("host", host)]).await;
        assert_eq!(answer.0, status, "{host}");
    }

    let socket = async |origin| {
        let upgrade = [good, ("upgrade", "websocket"), ("origin", origin)];
        ask(&router, "GET", "/version", &upgrade).await.0
    };
    assert_eq!(socket("https://b.example").await, 403);
    assert_eq!(socket("null").await, 403);
    assert_eq!(socket("https://a.example").await, 200);
    assert_eq!(socket("http://good.example:2379").await, 403);
}

#[tokio::test]
async fn a_name_in_a_certificate_is_refused_by_the_gateway() {
    let fake = FakeMember::healthy();
    let router = paths(&fake);
    let ask = async |common_name: Option<&str>| {
        let connection = Arc::new(ClientInfo {
            is_tls: true,
            common_name: common_name.map(Into::into),
            ..ClientInfo::default()
        });
        let request = Request::post("/v3/kv/range").extension(connection);
        let request = request.body(Body::from(r#"{"key":"YQ"}"#)).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        response.status().as_u16()
    };
    assert_eq!(ask(Some("root")).await, 200);
    fake.is_auth_enabled.store(true, Ordering::Relaxed);
    assert_eq!(ask(Some("root")).await, 400);
    assert_eq!(ask(Some("")).await, 200);
    assert_eq!(ask(None).await, 200);
}

/// As recorded from etcd 3.7.3.
#[tokio::test]
async fn paths_with_dots_or_empty_segments_are_redirected() {
    let fake = FakeMember::healthy();
    let router = paths(&fake);
    for (path, location) in [
        ("//health", "/health"),
        ("/./health", "/health"),
        ("/a/../health", "/health"),
        ("/../health", "/health"),
        ("/livez/.", "/livez"),
        ("/livez//serializable_read", "/livez/serializable_read"),
        ("//health?exclude=NOSPACE", "/health?exclude=NOSPACE"),
        ("//nope", "/nope"),
        ("//", "/"),
        ("/health/..", "/"),
        ("/a//", "/a/"),
        ("/a/./b/../c/", "/a/c/"),
        ("//a%2Fb", "/a%252Fb"),
        ("//'q", "/%27q"),
        ("/v3", "/v3/"),
        ("/v3/kv//range", "/v3/kv/range"),
    ] {
        let (status, headers, body) = ask(&router, "GET", path, &[]).await;
        assert_eq!(status, 307, "{path}");
        assert_eq!(headers["location"], location);
        assert_eq!(headers["content-type"], "text/html; charset=utf-8");
        let link = format!("<a href=\"{location}\">Temporary Redirect</a>.\n\n");
        assert_eq!(body, link);
        assert_eq!(headers["access-control-allow-origin"], "*");
        let (status, headers, body) = ask(&router, "POST", path, &[]).await;
        assert_eq!((status, body.as_str()), (307, ""));
        assert_eq!(headers["location"], location);
        assert!(!headers.contains_key("content-type"));
        let (status, _, body) = ask(&router, "OPTIONS", path, &[]).await;
        assert_eq!((status, body.as_str()), (200, ""));
    }
    let (_, _, body) = ask(&router, "GET", "//a?b='", &[]).await;
    assert_eq!(body, "<a href=\"/a?b=&#39;\">Temporary Redirect</a>.\n\n");
    assert_eq!(get(&router, "/%68ealth").await.0, 200);
    assert_eq!(get(&router, "/livez/%73erializable_read").await.0, 200);
    for path in [
        "",
        "health/",
        "%2Fhealth",
        "livez/",
        "livez/x/y",
        "metrics/",
    ] {
        check(&router, &format!("/{path}"), 404, NOT_FOUND).await;
    }
    let metrics = metrics_router(state(&fake), &Origins::default());
    assert_eq!(get(&metrics, "//health").await.0, 307);
    assert_eq!(get(&peer_paths(&fake), "//members").await.0, 307);
}
