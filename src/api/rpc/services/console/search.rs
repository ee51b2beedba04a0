//! Searches the keys and values of a range for a text.

use std::ops::ControlFlow;

use bytes::Bytes;
use memchr::memmem::Finder;
use tonic::Result;

use super::{ConsoleService, PAGE_BYTES, PAGE_ITEMS, READ_BYTES};
use crate::api::rpc::access::Call;
use crate::api::rpc::status::log_storage_error;
use crate::proto::console::{SearchRequest, SearchResponse};
use crate::state::mvcc::{Reads as _, View};

/// Advancing to the next key costs about as much as reading this many bytes.
const STEP_BYTES: usize = 200;

impl ConsoleService {
    pub(crate) async fn search(&self, call: Call<SearchRequest>) -> Result<SearchResponse> {
        let Call { caller, message } = call;
        let range = (message.key.clone(), message.range_end.clone());
        let read = move |view: &View| search(view, &message, READ_BYTES);
        self.read(&caller, range, read).await
    }
}

fn search(view: &View, request: &SearchRequest, max_read_bytes: usize) -> Result<SearchResponse> {
    let text = request.text.to_ascii_lowercase();
    let finder = Finder::new(&text);
    let matches = |bytes: &[u8]| finder.find(&bytes.to_ascii_lowercase()).is_some();
    let (mut page, mut page_bytes, mut read_bytes) = (SearchResponse::default(), 0, 0);
    let in_values = request.in_values;
    view.scan(&request.key, &request.range_end, in_values, &mut |kv| {
        // Copy the key. A clone would share the record's buffer and keep the value in memory.
        let key = || Bytes::copy_from_slice(&kv.key);
        if page.keys.len() == PAGE_ITEMS || page_bytes > PAGE_BYTES || read_bytes > max_read_bytes {
            page.next = key();
            return ControlFlow::Break(());
        }
        page.searched_keys += 1;
        read_bytes += STEP_BYTES + kv.key.len() + kv.value.len();
        if matches(&kv.key) || in_values && matches(&kv.value) {
            page_bytes += kv.key.len();
            page.keys.push(key());
        }
        ControlFlow::Continue(())
    })
    .map_err(log_storage_error)?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpc::tests::filled_store;

    #[test]
    fn a_page_ends_when_it_is_full_or_has_read_enough() {
        let (_dir, store) = filled_store(250, 800);
        let pages = |text: &'static str, max_read_bytes| {
            let mut request = SearchRequest {
                key: "k".into(),
                range_end: "l".into(),
                text: text.into(),
                in_values: true,
            };
            let mut pages = Vec::new();
            while !request.key.is_empty() {
                let page = search(&store.view().unwrap(), &request, max_read_bytes).unwrap();
                pages.push((page.keys.len(), page.searched_keys));
                request.key = page.next;
            }
            pages
        };
        assert_eq!(pages("K", READ_BYTES), [(100, 100), (100, 100), (50, 50)]);
        assert_eq!(pages("absent", 90_000), [(0, 90), (0, 90), (0, 70)]);
    }
}
