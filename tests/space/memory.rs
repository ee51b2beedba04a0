//! Four clients list all keys from a server that is limited to 384 MB of memory.

use futures_util::future::join_all;

use crate::requests::{LARGE, SMALL, WRITE_BYTES, list};
use crate::support::cgroup::Cgroup;
use crate::support::process::{Server, Settings};

const LIMIT_BYTES: usize = 384_000_000;

#[tokio::test]
#[ignore = "writes 600 MB"]
async fn four_lists_of_everything_stay_within_the_limit() {
    let parent = std::env::var_os("STELE_SPACE_CGROUP");
    let cgroup = parent.map(|dir| Cgroup::below(dir.as_ref(), LIMIT_BYTES));
    let settings = Settings::new(crate::subject());
    let settings = match &cgroup {
        Some(cgroup) => settings.launcher(&cgroup.launcher()),
        None => settings.argument(&format!("--stele-memory-bytes={LIMIT_BYTES}")),
    };
    for (value_bytes, sizes) in [(SMALL, [130, 200]), (LARGE, [130, 400])] {
        let server = Server::start(settings.clone()).await;
        let (client, mut written) = (server.client(), 0);
        for megabytes in sizes {
            while written * WRITE_BYTES < megabytes * 1_000_000 {
                client.write(written, value_bytes).await.unwrap();
                written += 1;
            }
            let served = list_four_times(&server, written * WRITE_BYTES / value_bytes).await;
            let peak = (server.process_status("VmHWM").expect("the server runs") << 10) as usize;
            println!(
                "{megabytes} MB in values of {value_bytes}: {served} served, peak {peak} bytes"
            );
            // The server reads each large value from disk only when it sends that value. A list of
            // large values can therefore exceed the memory limit and still be served.
            assert_eq!(served > 0, megabytes == 130 || value_bytes == LARGE);
            assert!(cgroup.is_some() || peak < LIMIT_BYTES);
        }
    }
}

/// Returns how many lists were served. The others must have been refused.
async fn list_four_times(server: &Server, keys: usize) -> usize {
    let list = async |_| {
        let outcome = server.client().call(list()).await;
        match &outcome {
            Ok(response) => assert_eq!(response.kvs.len(), keys),
            Err(status) if status.message() == "etcdserver: too many requests" => {}
            Err(status) => assert!(status.message().contains("bytes of memory"), "{status}"),
        }
        usize::from(outcome.is_ok())
    };
    join_all((0..4).map(list)).await.iter().sum()
}
