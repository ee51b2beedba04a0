//! Mirrors `repair::late_volume`, around the real rules.

use super::inquiry::{Inquiry, MAX_REPLY_TIME, Reply};
use super::journal::Event;
use super::world::{Fault, SECOND, StopReason, World};
use crate::node::repair::late_volume::decision::{LateVolume, MoveAction, MoveRules};
use crate::state::machine::members::Identity;

pub(super) struct VolumeWatch {
    rules: MoveRules,
    wakes_at: u64,
    inquiry: Option<Inquiry>,
    has_reported: bool,
}

impl VolumeWatch {
    pub(super) fn new(own: Identity) -> VolumeWatch {
        VolumeWatch {
            rules: MoveRules::new(own),
            wakes_at: 0,
            inquiry: None,
            has_reported: false,
        }
    }

    pub(super) fn step(&mut self, world: &mut World, host: usize) {
        if world.now < self.wakes_at {
            return;
        }
        let Some(volume) = read_volume(world, host) else {
            return;
        };

        let mut voters = Vec::new();
        if self.rules.is_of_own_history(volume) {
            self.inquiry
                .get_or_insert_with(|| Inquiry::send(world, host, MAX_REPLY_TIME));
            let Some(inquiry) = self.inquiry.take_if(|inquiry| inquiry.poll(world)) else {
                return;
            };
            voters.extend(inquiry.replies.into_iter().map(Reply::into_report));
        } else if !self.has_reported {
            self.has_reported = true;
            world.record(host, Event::SawOtherHistory);
        }

        let committed = world.disk(host).last;
        let now = world.instant();
        let action = self.rules.decide(Some(volume), &voters, committed, now);
        let was_leaving = world.member(host).is_leaving;
        world.member_mut(host).is_leaving = self.rules.is_leaving();
        self.wakes_at = world.now + SECOND / 2;

        let has_rival = voters.iter().flatten().any(|report| report.is_leaving);
        match action {
            MoveAction::Stay if was_leaving && has_rival => world.record(host, Event::GaveWay),
            MoveAction::Stay => {}
            MoveAction::Announce => world.record(host, Event::Announced),
            MoveAction::Move => {
                self.wakes_at = u64::MAX;
                world.record(host, Event::Moved);
                world.begin_stop(host, StopReason::Move);
            }
        }
    }
}

fn read_volume(world: &World, host: usize) -> Option<LateVolume> {
    let mut owner = world.late_owner(host)?;
    let mut is_owner_removed = world.cluster_of(host).removed.contains(&owner.member_id);
    if world.fault == Some(Fault::MoveOntoAnyVolume) {
        owner.cluster_id = world.member(host).cluster as u64;
        is_owner_removed = true;
    }
    Some(LateVolume {
        owner,
        is_owner_removed,
    })
}
