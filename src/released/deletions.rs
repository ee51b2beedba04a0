//! The admission of a deletion in one call.

use std::sync::Arc;

use bytes::Bytes;

use crate::cluster::space::{Deleter, Deleting, DeletionRefused, StoreLimit};

#[doc(hidden)]
impl StoreLimit {
    pub async fn admit_deletion(
        self: &Arc<Self>,
        ranges: Arc<[(Bytes, Bytes)]>,
        deleter: Deleter,
    ) -> Result<Deleting, DeletionRefused> {
        self.reserve_deletion(ranges, deleter).await
    }
}
