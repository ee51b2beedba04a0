//! Tests gRPC's health service with and without `--stele-report-health`, on both HTTP/2 servers.

use std::time::Duration;

use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{AlarmRequest, AlarmType};
use stele::proto::health::health_check_response::ServingStatus::{
    self, NotServing, ServiceUnknown, Serving,
};
use stele::proto::health::health_client::HealthClient;
use stele::proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest};
use tonic::{Result, Streaming};

use crate::calls::stele;
use crate::health::damage_tables;
use crate::passwords::enable_auth;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::wait::Wait;
use crate::support::web::metric;

const OPTION: &str = "--stele-report-health";
const HTTP2_SERVERS: [&str; 2] = ["--stele-http2-server=own", "--stele-http2-server=tonic"];

type Statuses = Streaming<HealthCheckResponse>;

async fn check(server: &Server) -> Result<ServingStatus> {
    let mut client = HealthClient::new(server.channel());
    let checked = client.check(HealthCheckRequest::default()).await?;
    let listed = client.list(HealthListRequest {}).await?;
    assert_eq!(&listed.get_ref().statuses[""], checked.get_ref());
    Ok(checked.get_ref().status())
}

async fn watch(server: &Server, service: &str) -> Statuses {
    let service = service.to_owned();
    let mut client = HealthClient::new(server.channel());
    let response = client.watch(HealthCheckRequest { service }).await;
    response.unwrap().into_inner()
}

async fn next(statuses: &mut Statuses) -> Result<ServingStatus> {
    let message = tokio::time::timeout(Duration::from_secs(120), statuses.message());
    let response = message.await.expect("no status has come")?;
    Ok(response.expect("the stream has ended with OK").status())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_reports_a_cut_and_check_does_so_only_with_the_option() {
    let prepare = |number: usize, server: &mut Server| {
        if let Some(http2_server) = HTTP2_SERVERS.get(number) {
            let arguments = &mut server.settings_mut().arguments;
            arguments.extend([OPTION, http2_server].map(String::from));
        }
    };
    let settings = Settings::new(Program::Stele).behind_proxy();
    let cluster = Cluster::start_with(&[Program::Stele; 3], settings, prepare).await;
    let mut watches = Vec::new();
    for server in &cluster.servers {
        let mut statuses = watch(server, "").await;
        while next(&mut statuses).await.unwrap() != Serving {}
        watches.push(statuses);
    }

    for number in cluster.voters() {
        cluster.set_links(number, Mode::Cut, Mode::Cut);
    }
    for statuses in &mut watches {
        assert_eq!(next(statuses).await.unwrap(), NotServing);
    }
    for server in &cluster.servers[..2] {
        assert_eq!(check(server).await.unwrap(), NotServing);
    }
    let silent = &cluster.servers[2];
    let wait = Wait::until("the third member has lost its leader");
    while metric(&silent.address(), "etcd_server_has_leader")
        .await
        .unwrap()
        > 0.0
    {
        wait.again("it has one").await;
    }
    assert_eq!(check(silent).await.unwrap(), Serving);

    for number in cluster.voters() {
        cluster.set_links(number, Mode::Pass, Mode::Pass);
    }
    for statuses in &mut watches {
        assert_eq!(next(statuses).await.unwrap(), Serving);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fault_no_leader_has_the_health_of_a_member_without_a_leader() {
    let server = Server::start(Settings::new(Program::Stele).argument("--stele-faults")).await;
    let mut statuses = watch(&server, "").await;
    while next(&mut statuses).await.unwrap() != Serving {}

    stele(&server.url(), "fault add no-leader --duration 60s").unwrap();
    assert_eq!(next(&mut statuses).await.unwrap(), NotServing);
    assert_eq!(check(&server).await.unwrap(), Serving);

    stele(&server.url(), "fault clear").unwrap();
    assert_eq!(next(&mut statuses).await.unwrap(), Serving);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_member_sends_clients_to_a_sound_one() {
    let settings = Settings::new(Program::Stele)
        .argument(OPTION)
        .argument("--stele-scrub-period=1s")
        .argument("--stele-max-repairs=0");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    // No byte repeats, so compression leaves the value as it is.
    let value = Vec::from_iter(0..=u8::MAX);
    cluster.servers[0].client().put("a", value.clone()).await;

    // A restart writes the tables.
    cluster.servers[0].stop().await;
    cluster.restart(0, None).await;
    let damaged = &cluster.servers[0];
    let mut statuses = watch(damaged, "").await;
    while next(&mut statuses).await.unwrap() != Serving {}

    damage_tables(&damaged.data_dir(), &value[100..116]);
    assert_eq!(next(&mut statuses).await.unwrap(), NotServing);
    assert_eq!(check(&cluster.servers[1]).await.unwrap(), Serving);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_from_its_promotion_on() {
    let mut cluster = Cluster::start(&[Program::Stele], Settings::new(Program::Stele)).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 0).await;
    let server = &mut cluster.servers[learner];
    let refusal = check(server).await.unwrap_err();
    assert_eq!(
        refusal.message(),
        "etcdserver: rpc not supported for learner"
    );
    assert_eq!(
        next(&mut watch(server, "").await).await.unwrap(),
        NotServing
    );

    server.stop().await;
    server.settings_mut().arguments.push(OPTION.to_owned());
    server.spawn();
    cluster.wait_until_serving(learner).await;
    assert_eq!(check(&cluster.servers[learner]).await.unwrap(), NotServing);
    let mut statuses = watch(&cluster.servers[learner], "").await;
    assert_eq!(next(&mut statuses).await.unwrap(), NotServing);

    let endpoints = [learner, 0].map(|number| cluster.servers[number].url());
    stele(&endpoints.join(","), "put key value").unwrap();

    cluster.promote(learner, 0).await;
    assert_eq!(next(&mut statuses).await.unwrap(), Serving);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_member_with_authentication_serves_until_it_stops() {
    for http2_server in HTTP2_SERVERS {
        let settings = Settings::new(Program::Stele)
            .argument(OPTION)
            .argument(http2_server)
            .argument("--bcrypt-cost=4");
        let mut server = Server::start(settings).await;
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 1,
            alarm: AlarmType::Nospace.into(),
        };
        server.client().must(alarm).await;
        enable_auth(&server).await;

        assert_eq!(check(&server).await.unwrap(), Serving);
        let mut whole = watch(&server, "").await;
        let mut named = watch(&server, "etcdserverpb.KV").await;
        assert_eq!(next(&mut whole).await.unwrap(), Serving);
        assert_eq!(next(&mut named).await.unwrap(), ServiceUnknown);

        server.stop().await;
        assert_eq!(next(&mut whole).await.unwrap(), NotServing);
        for mut statuses in [whole, named] {
            let end = next(&mut statuses).await.unwrap_err();
            assert_eq!(end.message(), "etcdserver: server stopped");
        }
    }
}
