//! Raises and disarms alarms. An active alarm blocks the commands that would make the problem worse
//! (MNT-4 to MNT-10).

use std::collections::BTreeSet;

use super::{Body, CommandError, Machine, header, txn};
use crate::metrics;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use crate::state::storage::{Batch, Column, Lookup, MetaRows as _, StorageError};

/// An alarm's key in `Meta` is this prefix, the member id and the alarm type (both big-endian).
const PREFIX: &[u8] = b"alarm/";

/// The active alarms, as pairs of member id and alarm type.
pub(super) struct Alarms {
    active: BTreeSet<(u64, i32)>,
    is_unpublished: bool,
}

impl Alarms {
    pub(super) fn open(state: &impl Lookup) -> Result<Alarms, StorageError> {
        let mut active = BTreeSet::new();
        for (key, _) in state.scan_prefix(Column::Meta, PREFIX)? {
            let alarm = decode_key(&key)
                .ok_or_else(|| StorageError::corrupt(Column::Meta, &key, "not an alarm"))?;
            active.insert(alarm);
        }
        Ok(Alarms {
            active,
            is_unpublished: false,
        })
    }

    pub(super) fn list(&self) -> Vec<AlarmMember> {
        self.active.iter().map(|&alarm| message(alarm)).collect()
    }

    /// Refuses a command that an active alarm forbids. CORRUPT takes precedence over NOSPACE.
    pub(super) fn admit(&self, body: &Body) -> Result<(), CommandError> {
        if self.active.is_empty() {
            return Ok(());
        }
        if self.is_active(AlarmType::Corrupt) {
            match body {
                Body::Put(_)
                | Body::DeleteRange(_)
                | Body::Txn(_)
                | Body::Compaction(_)
                | Body::LeaseGrant(_)
                | Body::LeaseRevoke(_)
                | Body::LeaseExpiry(_) => return Err(CommandError::Corrupt),
                Body::Alarm(_)
                | Body::LeaseCheckpoint(_)
                | Body::Publish(_)
                | Body::MemberChange(_)
                | Body::AuthChange(_)
                | Body::Login(_)
                | Body::Downgrade(_)
                | Body::ClusterVersion(_)
                | Body::QuotaSet(_)
                | Body::QuotaRemove(_) => {}
            }
        }
        if self.is_active(AlarmType::Nospace) {
            let grows = match body {
                Body::Put(_) | Body::LeaseGrant(_) => true,
                Body::Txn(request) => txn::has_put(request),
                _ => false,
            };
            if grows {
                return Err(CommandError::NoSpace);
            }
        }
        Ok(())
    }

    fn is_active(&self, alarm: AlarmType) -> bool {
        self.active.iter().any(|&(_, kind)| kind == alarm as i32)
    }
}

impl Machine {
    pub(super) fn alarm(&mut self, request: &AlarmRequest) -> AlarmResponse {
        let alarm = (request.member_id, request.alarm);
        let is_named = request.alarm != AlarmType::None as i32;
        let member = format!("{:x}", request.member_id);
        let name = request.alarm().as_str_name();
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let mut alarms = self.alarms.list();
                alarms.retain(|each| !is_named || each.alarm == request.alarm);
                alarms
            }
            Ok(AlarmAction::Activate) if is_named => {
                if self.alarms.active.insert(alarm) {
                    tracing::warn!(member, alarm = name, "alarm raised");
                }
                self.writer.put_meta(&encode_key(alarm), &[]);
                vec![message(alarm)]
            }
            Ok(AlarmAction::Deactivate) if self.alarms.active.remove(&alarm) => {
                tracing::info!(member, alarm = name, "alarm disarmed");
                self.writer.delete_meta(&encode_key(alarm));
                vec![message(alarm)]
            }
            // Unknown actions are ignored. They crash older versions of etcd (MNT-11).
            Ok(AlarmAction::Activate | AlarmAction::Deactivate) | Err(_) => Vec::new(),
        };
        if request.action != AlarmAction::Get as i32 {
            self.alarms.is_unpublished = true;
            self.show(alarm);
        }
        AlarmResponse {
            header: header(self.writer.revision()),
            alarms,
        }
    }

    /// Publishes the alarms to other threads. Call this only after a commit, so that an alarm is
    /// never visible before the writes that caused it. Otherwise a member that replays its log
    /// could see NOSPACE while its store still has room, and clear the alarm.
    pub(super) fn publish_alarms(&mut self) {
        if std::mem::take(&mut self.alarms.is_unpublished) {
            self.published.set_alarms(self.alarms.list());
        }
    }

    /// Updates the alarm's metric, unless the alarm's member id is unknown. A client can send any
    /// id, and each new metric label would stay in memory.
    fn show(&self, alarm: (u64, i32)) {
        let Ok(kind) = AlarmType::try_from(alarm.1) else {
            return;
        };
        let id = format!("{:x}", alarm.0);
        let labels = [id.as_str(), kind.as_str_name()];
        if self.members.has(alarm.0) {
            let is_up = self.alarms.active.contains(&alarm);
            metrics::DEBUGGING_SERVER_ALARMS
                .with_label_values(&labels)
                .set(i64::from(is_up));
        } else {
            // An error only means that the label did not exist.
            let _ = metrics::DEBUGGING_SERVER_ALARMS.remove_label_values(&labels);
        }
    }
}

/// Adds an active alarm to a state that is being built.
pub(crate) fn put_alarm(batch: &mut Batch, alarm: &AlarmMember) {
    let key = encode_key((alarm.member_id, alarm.alarm));
    batch.put(Column::Meta, &key, &[]);
}

fn message((member_id, alarm): (u64, i32)) -> AlarmMember {
    AlarmMember { member_id, alarm }
}

fn encode_key((member_id, alarm): (u64, i32)) -> Vec<u8> {
    [PREFIX, &member_id.to_be_bytes(), &alarm.to_be_bytes()].concat()
}

fn decode_key(key: &[u8]) -> Option<(u64, i32)> {
    let (member_id, alarm) = key.strip_prefix(PREFIX)?.split_at_checked(8)?;
    Some((
        u64::from_be_bytes(member_id.try_into().ok()?),
        i32::from_be_bytes(alarm.try_into().ok()?),
    ))
}
