//! One change in the form that etcd's database stores: a revision as the key, a record
//! as the value.

use super::log_row::take_field;
use super::record;

/// A put or deletion of one key, as etcd stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The main revision, which all changes of one command share.
    pub main: i64,
    /// The position of this change within its command.
    pub sub: u32,
    pub is_tombstone: bool,
    /// The encoded `mvccpb.KeyValue`. For a tombstone it contains only the key.
    pub record: &'a [u8],
}

impl<'a> Change<'a> {
    /// Parses a change that [`FoundChange::parse`] has already validated.
    pub fn parse_again(key: &[u8], record: &'a [u8]) -> Result<Change<'a>, &'static str> {
        let (main, sub, is_tombstone) = ChangeKey::parse(key)?;
        Ok(Change {
            main,
            sub,
            is_tombstone,
            record,
        })
    }

    /// The key that was changed. `None` if the record is malformed.
    pub fn user_key(&self) -> Option<&'a [u8]> {
        record::key_of(self.record)
    }

    /// The key of this change in etcd's database.
    pub fn key(&self) -> ChangeKey {
        ChangeKey::new(self.main, self.sub, self.is_tombstone)
    }
}

/// A change from etcd's database that has been parsed and validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundChange<'a> {
    pub change: Change<'a>,
    /// The key that was changed.
    pub user_key: &'a [u8],
    /// The lease that the key is attached to; 0 means no lease.
    pub lease: i64,
    /// For a tombstone, this field and `version` are both 0.
    pub(in crate::state::mvcc) create_revision: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    pub value: &'a [u8],
}

impl<'a> FoundChange<'a> {
    /// Parses and validates a change from an untrusted file.
    pub fn parse(key: &[u8], record: &'a [u8]) -> Result<FoundChange<'a>, &'static str> {
        let change = Change::parse_again(key, record)?;
        if change.is_tombstone {
            let user_key = take_field(record, record::KEY_FIELD).filter(|key| !key.is_empty());
            return Ok(FoundChange {
                change,
                user_key: user_key.ok_or("a tombstone has more than a key")?,
                lease: 0,
                create_revision: 0,
                version: 0,
                value: &[],
            });
        }
        let fields = record::Fields::parse(record)?;
        if fields.is_tombstone() {
            return Err("a put has the record of a deletion");
        }
        if fields.mod_revision != change.main {
            return Err("a record's revision differs from its row key");
        }
        Ok(FoundChange {
            change,
            user_key: fields.key,
            lease: fields.lease,
            create_revision: fields.create_revision,
            version: fields.version,
            value: fields.value,
        })
    }

    /// Whether this change is a valid successor of `earlier`, the previous change of the same key.
    /// A change is invalid if it creates a key that already exists.
    pub fn can_follow(&self, earlier: &Change<'_>) -> bool {
        let is_created = self.create_revision == self.change.main;
        let existed = !earlier.is_tombstone && earlier.main < self.change.main;
        !(is_created && existed)
    }
}

/// A revision as etcd writes it: main as 8 bytes, `_`, sub as 8 bytes, and `t`
/// if the change is a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeKey {
    bytes: [u8; ChangeKey::MAX_LEN],
    len: usize,
}

impl ChangeKey {
    const MAX_LEN: usize = 18;

    pub fn new(main: i64, sub: u32, is_tombstone: bool) -> ChangeKey {
        let mut bytes = [0; ChangeKey::MAX_LEN];
        bytes[..8].copy_from_slice(&main.to_be_bytes());
        bytes[8] = b'_';
        bytes[9..17].copy_from_slice(&i64::from(sub).to_be_bytes());
        bytes[17] = b't';
        ChangeKey {
            bytes,
            len: ChangeKey::MAX_LEN - usize::from(!is_tombstone),
        }
    }

    /// Returns the main revision, the sub-revision, and whether the change is a tombstone.
    pub fn parse(key: &[u8]) -> Result<(i64, u32, bool), &'static str> {
        const NO_KEY: &str = "a key is not a revision";
        let is_tombstone = match key.get(17..) {
            Some(b"") => false,
            Some(b"t") => true,
            _ => return Err(NO_KEY),
        };
        let number = |bytes: &[u8]| {
            let bytes = bytes.try_into().expect("eight bytes");
            i64::from_be_bytes(bytes)
        };
        let (main, sub) = (number(&key[..8]), number(&key[9..17]));
        let sub = u32::try_from(sub).map_err(|_| NO_KEY)?;
        if key[8] != b'_' || main <= 0 {
            return Err(NO_KEY);
        }
        Ok((main, sub, is_tombstone))
    }
}

impl AsRef<[u8]> for ChangeKey {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}
