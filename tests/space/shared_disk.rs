//! Three members on one volume, as under Compose.

use std::time::Duration;

use crate::requests::{LARGE, WRITE_BYTES};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;

#[tokio::test]
#[ignore = "mounts a volume"]
async fn members_do_not_take_the_space_of_each_others_flushes() {
    const WRITES_PER_MIB: usize = (1 << 20) / WRITE_BYTES;
    let volume = Volume::new(3000);
    let place = |number: usize, member: &mut Server| {
        let flag = format!("{}{number}", volume.flag());
        member.settings_mut().arguments.push(flag);
    };
    let settings = Settings::new(Program::Stele);
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings, place).await;
    let client = cluster.servers[0].client();
    volume.fill(0);

    // The client overwrites one MiB of keys, and compacts. An alarm may come and go.
    for _ in 0..100 {
        for number in 0..WRITES_PER_MIB {
            if client.write(number, LARGE).await.is_err() {
                client.wait_for_room().await;
            }
        }
        if let Ok(revision) = client.put_bystander().await {
            client.compact(revision).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    cluster.assert_running();
    for server in &cluster.servers {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        assert!(!log.contains("fatal error"), "{log}");
    }
}
