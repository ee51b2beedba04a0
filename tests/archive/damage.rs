//! A damaged archive gives an error that names the object, and never a wrong state.

use std::fs;

use crate::place::{Place, state, wait_for_age, wait_for_log};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::rows::falsify_value;
use crate::support::wait::Wait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_bad_object_is_named() {
    for place in [Place::directory(), Place::directory().encrypted()] {
        let mut server = Server::start(place.settings()).await;
        place.wait_for(1).await;
        for _ in 0..2 {
            place.wait_for(server.client().put("key", "").await).await;
        }
        server.stop().await;
        server.restart().await;
        place.wait_for(server.client().put("key", "").await).await;
        let expected = state(&server.client()).await;
        server.stop().await;

        let objects = place.objects();
        let mut named = 0;
        for object in &objects {
            let content = fs::read(object).unwrap();
            let name = object
                .strip_prefix(place.path("archive"))
                .unwrap()
                .to_str()
                .unwrap();
            // Of a missing segment, only the last index is known. Of a base, only the run.
            let known = match (name.split_once("/log/"), name.split_once("/bases/")) {
                (Some((run, rest)), _) => format!("{run}/log/{}", &rest[..20]),
                (_, Some((run, _))) => format!("{run}/bases"),
                _ => name.to_owned(),
            };
            let mut flipped = content.clone();
            flipped[content.len() / 2] ^= 1;
            let halved = content[..content.len() / 2].to_vec();
            for damaged in [Some(flipped), Some(halved), Some(Vec::new()), None] {
                match &damaged {
                    Some(bytes) => fs::write(object, bytes).unwrap(),
                    None => fs::remove_file(object).unwrap(),
                }
                match place.restore(&[]) {
                    // Nothing shows that the newest segment ever existed.
                    Ok(_) if damaged.is_none() && expected.0 == end_revision(name) => {}
                    // The restore has not needed the object.
                    Ok(state) => assert_eq!(state, expected, "{name}"),
                    Err(error) => {
                        let words = if damaged.is_some() { name } else { &known };
                        assert!(error.contains(words), "{name}: {error}");
                        assert!(place.tool("verify", &[]).unwrap_err().contains(words));
                        named += 1;
                    }
                }
            }
            fs::write(object, content).unwrap();
        }
        // Two starts, the base and two segments are needed, because the second run repeats the only
        // entry of a third. The newest segment may be missing unnoticed.
        assert!(named >= 19, "{named} errors for {objects:?}");
        assert_eq!(place.restore(&[]), Ok(expected));
    }
}

fn end_revision(name: &str) -> i64 {
    let revision = name
        .split_once("/log/")
        .and_then(|(_, it)| it.split('-').nth(2));
    revision.map_or(0, |revision| revision.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_missing_key_is_named() {
    let mut place = Place::directory().encrypted();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    server.stop().await;
    place.set_key(&"b".repeat(32));
    let error = place.restore(&[]).unwrap_err();
    assert!(
        error.contains("/start cannot be decrypted: the key is wrong"),
        "{error}"
    );

    // A member with another key writes nothing, and does not look healthy.
    let objects = place.objects();
    server.restart().await;
    wait_for_log(&server, "has another key").await;
    wait_for_age(&server, 2.0..).await;
    server.stop().await;
    place.variables.clear();
    assert!(
        place
            .restore(&[])
            .unwrap_err()
            .contains("/start is encrypted; pass its key")
    );

    // A member that lacks the key writes nothing in the clear.
    let environment = &mut server.settings_mut().environment;
    environment.retain(|(name, _)| !name.ends_with("KEY_FILE"));
    server.restart().await;
    wait_for_log(&server, "is encrypted; set --stele-archive-key-file").await;
    assert_eq!(place.objects(), objects);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_base_of_a_wrong_leader_is_superseded_once_it_is_found() {
    let mut cluster = Cluster::start(&[Program::Stele; 3], Settings::new(Program::Stele)).await;
    let client = cluster.root(0).await;
    client.put("key", "right").await;
    client.compact(client.put("later", "").await).await;
    let right = state(&client).await;

    let place = Place::directory();
    let archive = format!("--stele-archive={}", place.url);
    let wrong = &mut cluster.servers[0];
    wrong.stop().await;
    falsify_value(wrong, "key", "right", "wrong");
    wrong.settings_mut().arguments.push(archive.clone());
    wrong.restart().await;
    cluster.lead(0).await;
    place.wait_for(right.0).await;
    assert_ne!(place.restore(&[]), Ok(right));

    for (number, server) in cluster.servers.iter_mut().enumerate() {
        server.stop().await;
        let arguments = &mut server.settings_mut().arguments;
        arguments.push("--stele-scrub-period=3s".to_owned());
        arguments.extend((number > 0).then(|| archive.clone()));
    }
    for server in &mut cluster.servers {
        server.spawn();
    }
    let wait = Wait::until("the archive restores the right value").every_ms(500);
    while place.restore(&[]) != Ok(right) {
        wait.again(place.lines()).await;
    }
}
