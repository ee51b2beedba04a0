//! Reads the command in an entry.
//!
//! The result depends on the entry and this member's options, never on the stored data. Options
//! matter because etcd uses some of them, such as the minimum TTL, when it applies an entry. If
//! etcd proposed the entry, the decoder puts this member's values into the command. If stele
//! proposed it, the entry already carries the proposer's values.

use bytes::Bytes;
use prost::Message as _;

use super::beside_etcd::repair;
use super::messages::{
    ChangeContext, ClusterVersionSet, ConfChange, DowngradeInfo, InternalLogin, MemberAttributes,
    V2Request, field,
};
use super::{EntryError, is_checked_at_apply, txn};
use crate::formats::earlier::first_format;
use crate::formats::snapshot::parse_version;
use crate::formats::wal::{Entry, EntryType};
use crate::proto::JsonMember;
use crate::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, LeaseGrantRequest, Member,
};
use crate::proto::{codec, fields};
use crate::state::auth::table::encode_hash;
use crate::state::auth::{self};
use crate::state::machine::command::{
    AuthChange, AuthChangeKind as Change, Body, Command, Downgrade, Header, LeaseCheckpoints,
    Login, MemberChange, MemberChangeKind as Kind, Publish,
};
use crate::state::machine::version::{self, UnknownCommand};

type Decoded<T> = Result<T, EntryError>;

/// Decodes entries with this member's options.
#[derive(Debug, Clone)]
pub struct EntryDecoder {
    pub min_ttl_seconds: i64,
    pub max_learners: u32,
    pub bcrypt_cost: u32,
}

/// etcd's defaults.
impl Default for EntryDecoder {
    fn default() -> EntryDecoder {
        EntryDecoder {
            min_ttl_seconds: 2,
            max_learners: 1,
            bcrypt_cost: 10,
        }
    }
}

impl EntryDecoder {
    /// Returns `None` if the entry has no effect.
    pub fn command(&self, entry: &Entry) -> Decoded<Option<Command>> {
        if let Some(encoded) = first_format::command_in(entry) {
            let command = Command::decode(encoded)?;
            version::read(&command)?;
            return Ok(Some(command));
        }

        match entry.entry_type {
            EntryType::EntryConfChangeV2 => Err(EntryError::JointChange),
            EntryType::EntryConfChange => self.member_change(&entry.data).map(Some),
            EntryType::EntryNormal if entry.data.is_empty() => Ok(None),
            EntryType::EntryNormal => match self.request(&entry.data, entry.term) {
                Err(error @ EntryError::Protobuf(_)) => self.repaired_request(entry, error),
                decoded => decoded,
            },
        }
    }

    fn repaired_request(&self, entry: &Entry, error: EntryError) -> Decoded<Option<Command>> {
        let data = repair::request(&entry.data).ok_or(error)?;
        let mut command = self.request(&data.into(), entry.term)?;
        if let Some(command) = &mut command {
            command.header.get_or_insert_default().has_wide_names = true;
        }
        Ok(command)
    }

    fn request(&self, data: &Bytes, term: u64) -> Decoded<Option<Command>> {
        let (mut header, mut request, mut extension) = (Header::default(), None, None);
        for found in fields::delimited(data) {
            match found? {
                (field::V2_METHOD, _) => {
                    let body = v2_request(&V2Request::decode(data.clone())?)?;
                    return Ok(body.map(|body| in_etcd_format(header, body)));
                }
                (field::HEADER, content) => {
                    header = Header::decode(content)?;
                    header.is_from_etcd = request.is_some();
                }
                (field::EXTENSION, content) => extension = Some(Command::decode(content)?),
                other => request = Some(other),
            }
        }
        let (number, content) = request.ok_or(UnknownCommand::Body)?;
        let is_from_stele = extension.is_some();
        if matches!(number, field::AUTHENTICATE | field::ROLE_GRANT_PERMISSION) {
            header.is_from_etcd = !is_from_stele;
        }
        let Command { header: more, body } = extension.unwrap_or_default();
        header.stele_members = more.unwrap_or_default().stele_members;
        let mut body = match body {
            Some(body) => Some(body),
            None => self.body(number, data.slice_ref(content), term)?,
        };
        if let Some(Body::LeaseGrant(LeaseGrantRequest { ttl, .. })) = &mut body
            && !is_from_stele
        {
            *ttl = self.min_ttl_seconds.max(*ttl);
        }
        Ok(body.map(|body| in_etcd_format(header, body)))
    }

    /// etcd 3.7 copies a client's unknown fields into the log, including those with a wrong wire
    /// type. [`codec::decode`] skips them, as etcd does.
    fn body(&self, number: u32, content: Bytes, term: u64) -> Decoded<Option<Body>> {
        Ok(Some(match number {
            field::PUT => Body::Put(codec::decode(content)?),
            field::DELETE_RANGE => Body::DeleteRange(codec::decode(content)?),
            field::TXN => Body::Txn(txn::decode(content)?),
            field::COMPACTION => Body::Compaction(codec::decode(content)?),
            field::LEASE_GRANT => Body::LeaseGrant(codec::decode(content)?),
            field::LEASE_REVOKE => Body::LeaseRevoke(codec::decode(content)?),
            field::ALARM => Body::Alarm(codec::decode(content)?),
            // etcd's checkpoints carry no term, so use the term of the entry.
            field::LEASE_CHECKPOINT => Body::LeaseCheckpoint(LeaseCheckpoints {
                term,
                ..LeaseCheckpoints::decode(content)?
            }),
            field::AUTHENTICATE => match InternalLogin::decode(content)? {
                login if login.simple_token.is_empty() => return Ok(None),
                login => Body::Login(Login {
                    user: login.name,
                    secret: login.simple_token,
                    auth_revision: 0,
                }),
            },
            field::CLUSTER_VERSION => {
                let request = ClusterVersionSet::decode(content)?;
                Body::ClusterVersion(parse_version(&request.version).map_err(EntryError::Content)?)
            }
            field::MEMBER_ATTRIBUTES => {
                let request = MemberAttributes::decode(content)?;
                publish(Member {
                    id: request.member_id,
                    name: request.attributes.name,
                    client_ur_ls: request.attributes.client_urls,
                    ..Member::default()
                })
            }
            field::DOWNGRADE => {
                let request = DowngradeInfo::decode(content)?;
                let target = request.is_enabled.then(|| parse_version(&request.version));
                let target = target.transpose().map_err(EntryError::Content)?;
                Body::Downgrade(Downgrade { target })
            }
            number if field::READS.contains(&number) => return Ok(None),
            number => Body::AuthChange(AuthChange {
                change: Some(self.auth_change(number, content)?),
            }),
        }))
    }

    fn auth_change(&self, number: u32, content: Bytes) -> Decoded<Change> {
        Ok(match number {
            field::AUTH_ENABLE => Change::Enable(codec::decode(content)?),
            field::AUTH_DISABLE => Change::Disable(codec::decode(content)?),
            field::USER_ADD => {
                let mut request: AuthUserAddRequest = codec::decode(content)?;
                self.hash(&mut request.password, &mut request.hashed_password)?;
                Change::UserAdd(request)
            }
            field::USER_CHANGE_PASSWORD => {
                let mut request: AuthUserChangePasswordRequest = codec::decode(content)?;
                self.hash(&mut request.password, &mut request.hashed_password)?;
                Change::UserChangePassword(request)
            }
            field::USER_DELETE => Change::UserDelete(codec::decode(content)?),
            field::USER_GRANT_ROLE => Change::UserGrantRole(codec::decode(content)?),
            field::USER_REVOKE_ROLE => Change::UserRevokeRole(codec::decode(content)?),
            field::ROLE_ADD => Change::RoleAdd(codec::decode(content)?),
            field::ROLE_DELETE => Change::RoleDelete(codec::decode(content)?),
            field::ROLE_GRANT_PERMISSION => Change::RoleGrantPermission(codec::decode(content)?),
            field::ROLE_REVOKE_PERMISSION => Change::RoleRevokePermission(codec::decode(content)?),
            _ => return Err(UnknownCommand::Body.into()),
        })
    }

    /// etcd 3.4 writes the plain password to its raft log. Each member hashes it with its own salt.
    fn hash(&self, password: &mut String, hash: &mut String) -> Decoded<()> {
        let password = std::mem::take(password);
        if hash.is_empty() && !password.is_empty() {
            let hashed = auth::hash_password(&password, self.bcrypt_cost);
            *hash = encode_hash(hashed.map_err(|error| EntryError::Content(error.to_string()))?);
        }
        Ok(())
    }

    fn member_change(&self, data: &Bytes) -> Decoded<Command> {
        let change = ConfChange::decode(data.clone())?;
        let context = if change.context.is_empty() {
            ChangeContext::default()
        } else {
            serde_json::from_slice(&change.context)?
        };
        let kind = match change.kind {
            ConfChange::ADD_VOTER if context.is_promote => Kind::Promote,
            ConfChange::ADD_VOTER => Kind::Add,
            ConfChange::REMOVE => Kind::Remove,
            ConfChange::UPDATE => Kind::Update,
            ConfChange::ADD_LEARNER => Kind::AddLearner,
            other => return Err(UnknownCommand::MemberChange(other).into()),
        };
        let body = Body::MemberChange(MemberChange {
            kind: kind.into(),
            member: Some(Member {
                id: change.member_id,
                ..context.member.into()
            }),
            max_learners: context.stele_max_learners.unwrap_or(self.max_learners),
        });
        let header = Header {
            id: change.proposal_id,
            ..Header::default()
        };
        Ok(in_etcd_format(header, body))
    }
}

/// The id by which a proposer recognises its entry. It is read without decoding the command.
pub fn proposal_id(entry: &Entry) -> Option<u64> {
    if entry.entry_type != EntryType::EntryNormal {
        return Some(ConfChange::decode(entry.data.clone()).ok()?.proposal_id);
    }
    // stele writes the header first, and the id first in the header.
    let (field::HEADER, [ID_KEY, id @ ..]) = fields::delimited(&entry.data).next()?.ok()? else {
        return None;
    };
    prost::encoding::decode_varint(&mut &*id).ok()
}

/// The protobuf key (field 1, varint) that precedes the id in an encoded header.
const ID_KEY: u8 = 1 << 3;

/// Whether an entry of either format is a login, and so has the secret of a token.
pub(crate) fn is_login(entry: &Entry) -> bool {
    let mut found = fields::delimited(&entry.data).map_while(Result::ok);
    entry.entry_type == EntryType::EntryNormal
        && found.any(|(number, _)| matches!(number, field::AUTHENTICATE | first_format::LOGIN))
}

/// Whether an entry from etcd's log may change the list of members or the cluster version. Such an
/// entry changes no other data.
pub(crate) fn is_about_members(entry: &Entry) -> bool {
    const FIELDS: [u32; 3] = [
        field::V2_METHOD,
        field::MEMBER_ATTRIBUTES,
        field::CLUSTER_VERSION,
    ];
    let mut found = fields::delimited(&entry.data).flatten();
    entry.entry_type != EntryType::EntryNormal || found.any(|(number, _)| FIELDS.contains(&number))
}

fn in_etcd_format(header: Header, body: Body) -> Command {
    let header = Header {
        is_member: !is_checked_at_apply(&body),
        is_etcd_format: true,
        ..header
    };
    Command {
        header: Some(header),
        body: Some(body),
    }
}

/// Only two v2 requests have an effect: one sets a member's name and client URLs, and the other
/// sets the cluster version.
fn v2_request(request: &V2Request) -> Decoded<Option<Body>> {
    let path = String::from_utf8_lossy(&request.path);
    if path == "/0/version" {
        let version = parse_version(&String::from_utf8_lossy(&request.value));
        return Ok(Some(Body::ClusterVersion(
            version.map_err(EntryError::Content)?,
        )));
    }
    let id = path.strip_prefix("/0/members/");
    let Some(id) = id.and_then(|rest| rest.strip_suffix("/attributes")) else {
        return Ok(None);
    };
    let no_id = |_| EntryError::Content(format!("{path} has no member id"));
    Ok(Some(publish(Member {
        id: u64::from_str_radix(id, 16).map_err(no_id)?,
        ..serde_json::from_slice::<JsonMember>(&request.value)?.into()
    })))
}

fn publish(member: Member) -> Body {
    Body::Publish(Publish {
        member: Some(member),
        version: None,
    })
}
