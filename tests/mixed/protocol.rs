//! Tests etcd's peer protocol without real etcd. A failpoint makes stele members use that protocol
//! with each other, and send their snapshots in etcd's database format.

use crate::accounts::{assert_tokens_are_shared, enable_auth};
use crate::forwarding::assert_leases_are_forwarded;
use crate::membership::{assert_writes_are_read, fill_log};
use crate::replacement::has_got_snapshot;
use crate::support::cluster::Cluster;
use crate::support::process::Program::Stele;
use crate::{hasty_settings, with_short_log};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_stele_speak_the_protocol_of_etcd() {
    let settings = with_short_log(hasty_settings());
    let settings = settings.variable("FAILPOINTS", "peers_speak_etcd=return");
    let mut cluster = Cluster::start(&[Stele; 3], settings).await;
    cluster.lead(0).await;
    assert_writes_are_read(&cluster).await;
    assert_leases_are_forwarded(&cluster, 1).await;
    enable_auth(&cluster.root(1).await).await;
    fill_log(&cluster).await;

    let learner = cluster.reserve();
    cluster.join(learner, Stele, 1).await;
    cluster.promote(learner, 2).await;
    assert!(has_got_snapshot(&cluster, learner).await);

    cluster.lead(learner).await;
    assert_writes_are_read(&cluster).await;
    assert_tokens_are_shared(&cluster).await;
    cluster.assert_agreement().await;
    for server in &cluster.servers {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        let speaks = |program| log.contains(&format!(r#""protocol":"{program}""#));
        assert!(speaks("etcd") && !speaks("stele"), "{log}");
    }
}
