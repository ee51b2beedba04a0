//! A task that is busy during a burst of events must get them all afterwards, and keep its
//! keep-alive stream. The crate h2 closes a connection that has too many small frames unread.

use etcd_client::{Client, Error, WatchOptions};
use tokio::task::JoinSet;

use crate::next_events;

/// More than the 13,900 frames that tonic's default windows allow.
const EVENTS: usize = 20_000;

pub async fn run(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(600, None).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease.id()).await?;

    for (watchers, writers) in [(50, 50), (20, 50), (200, 100), (200, 1)] {
        burst(client, watchers, writers).await?;
        keeper.keep_alive().await?;
        let renewal = renewals.message().await?.expect("the stream goes on");
        assert_eq!(renewal.ttl(), 600);
    }
    println!("ok bursts");
    Ok(())
}

async fn burst(client: &mut Client, watchers: usize, writers: usize) -> Result<(), Error> {
    let options = Some(WatchOptions::new().with_prefix());
    let mut stream = client.watch("burst/", options.clone()).await?;
    for _ in 1..watchers {
        stream.watch("burst/", options.clone()).await?;
    }
    for _ in 0..watchers {
        let response = stream.message().await?.expect("the stream goes on");
        assert!(response.created(), "{response:?}");
    }

    let mut writing = JoinSet::new();
    for writer in 0..writers {
        let puts = EVENTS / watchers / writers;
        writing.spawn(put_repeatedly(
            client.clone(),
            format!("burst/{writer}"),
            puts,
        ));
    }
    for result in writing.join_all().await {
        result?;
    }

    // Lets the last events arrive unread.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(next_events(&mut stream, EVENTS).await?.len(), EVENTS);
    Ok(())
}

async fn put_repeatedly(mut client: Client, key: String, puts: usize) -> Result<(), Error> {
    for _ in 0..puts {
        client.put(key.as_str(), "x", None).await?;
    }
    Ok(())
}
