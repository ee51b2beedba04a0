//! Tells a founder whether its cluster has run before.
//!
//! A restore takes a line only if it is surely the founder's. Here the doubt goes the other way: a line
//! counts unless its token differs, because a cluster may come back at new addresses.

use super::lines::Catalog;
use crate::archive::{ArchiveError, ArchiveOwner, Bucket, Moment};

pub(crate) struct EarlierLine {
    pub(crate) name: String,
    pub(crate) end: Moment,
}

impl EarlierLine {
    /// The newest line that the cluster of `founder` may have written. A missing directory has none.
    pub(crate) async fn find(
        bucket: &Bucket,
        founder: &ArchiveOwner,
    ) -> Result<Option<EarlierLine>, ArchiveError> {
        let Some(catalog) = Catalog::read_any(bucket).await? else {
            bucket.check_is_bucket().await?;
            return Ok(None);
        };
        for line in catalog.lines.iter().rev() {
            if line.owner().is_none_or(|owner| owner.has_token_of(founder)) {
                return Ok(Some(EarlierLine {
                    name: line.name().to_owned(),
                    end: line.span().to,
                }));
            }
        }
        Ok(None)
    }
}
