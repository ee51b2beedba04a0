//! On a volume without hard links, a restore must work and a new member must receive the state.

use stele::proto::client::etcdserverpb::MemberAddRequest;

use super::{restore_arguments, save};
use crate::support::child::Command;
use crate::support::process::{Membership, Program, Server, Settings};
use crate::support::requests::get_request;
use crate::tools::{Tool, spawn};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_restored_and_sent_without_hard_links() {
    let dir = tempfile::tempdir().expect("a directory");
    let library = format!("{}/no_hard_links.so", dir.path().display());
    let compiled = Command::new(std::env::var("CC").unwrap_or("cc".into()))
        .args(["-shared", "-fPIC", "-o", &library])
        .arg("tests/snapshots/no_hard_links.c")
        .status();
    assert!(compiled.expect("a C compiler").success());
    let settings = Settings::new(Program::Stele).variable("LD_PRELOAD", &library);
    let value = "large".repeat(1000);

    let file = dir.path().join("saved.db");
    let origin = Server::start(settings.clone()).await;
    origin.client().put("restored", value.clone()).await;
    save(Tool::Stele, &origin, &file);
    let mut first = Server::create(settings.clone());
    let arguments = restore_arguments(&first, &file);
    let restored = spawn(Tool::Stele, &arguments, &[("LD_PRELOAD", &library)]).wait();
    assert!(restored.expect("the restore ends").success());
    first.restart().await;
    first.client().put("later", value.clone()).await;

    let mut second = Server::create(settings);
    let add = MemberAddRequest {
        peer_ur_ls: vec![second.peer_url()],
        is_learner: false,
    };
    let added = first.client().call(add).await;
    added.expect("a member is added");
    second.settings_mut().membership = Some(Membership {
        name: "second".to_owned(),
        advertised_peer_url: second.peer_url(),
        initial_cluster: format!("test={},second={}", first.peer_url(), second.peer_url()),
        is_new_cluster: false,
    });
    second.restart().await;
    for key in ["restored", "later"] {
        let get = get_request(key);
        let found = second.client().call(get).await.expect("a get");
        assert_eq!(found.kvs[0].value, value);
    }
}
