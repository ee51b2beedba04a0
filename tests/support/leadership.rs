//! Chooses the leader of a cluster without auth.

use stele::proto::client::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::mixed::Wait;
use super::rpc::Client;

/// Moves the leadership to the member with this index in `urls`, and waits until all follow it.
pub async fn move_leader(urls: &[String], number: usize) {
    let clients: Vec<Client> = urls.iter().map(|url| Client::new(url)).collect();
    let status = clients[number].must(StatusRequest {}).await;
    let target_id = status.header.unwrap().member_id;
    let wait = Wait::until("the leadership has moved");
    loop {
        let (mut followers, mut response) = (0, None);
        for client in &clients {
            let status = client.must(StatusRequest {}).await;
            if status.leader == target_id {
                followers += 1;
            } else if status.leader == status.header.unwrap().member_id {
                response = Some(client.call(MoveLeaderRequest { target_id }).await);
            }
        }
        if followers == clients.len() {
            return;
        }
        wait.again(response).await;
    }
}
