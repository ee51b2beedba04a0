//! Parses `--feature-gates`.
//!
//! An unknown gate is a startup error. All of etcd 3.7's gates are accepted, because existing
//! manifests use them (kubeadm passes `InitialCorruptCheck=true`). A gate that has no effect in
//! stele causes a warning if it differs from its default.
//!
//! Unlike in etcd, lease checkpoints are on by default and always persist. `AutoPromoteLearners`
//! exists only in stele.

use std::collections::HashMap;

use super::note_list;
use super::value::{parse_bool, split_list};

/// A feature gate and its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// `ALPHA` or `BETA`, for the metric's `stage` label.
    pub stage: &'static str,
    pub is_on: bool,
    /// Whether the gate has an effect in stele.
    is_built: bool,
}

impl Feature {
    const fn built(mut self) -> Feature {
        self.is_built = true;
        self
    }

    const fn on(mut self) -> Feature {
        self.is_on = true;
        self
    }
}

const fn alpha(name: &'static str) -> Feature {
    Feature {
        name,
        stage: "ALPHA",
        is_on: false,
        is_built: false,
    }
}

const fn beta(name: &'static str) -> Feature {
    Feature {
        stage: "BETA",
        ..alpha(name)
    }
}

/// All gates with their defaults.
const GATES: &[Feature] = &[
    // `AllAlpha` and `AllBeta` switch every gate of their stage that is not set explicitly.
    alpha("AllAlpha").built(),
    beta("AllBeta").built(),
    alpha("StopGRPCServiceOnDefrag"),
    alpha("InitialCorruptCheck").built(),
    alpha("CompactHashCheck"),
    beta("TxnModeWriteWithSharedBuffer").on(),
    alpha("LeaseCheckpoint").built().on(),
    alpha("LeaseCheckpointPersist"),
    alpha("SetMemberLocalAddr").built(),
    beta("FastLeaseKeepAlive").on(),
    alpha("PriorityRequest"),
    // This gate is from etcd 3.8. It has no effect, because stele's defragmentation never blocks.
    alpha("NonBlockingDefrag"),
    // Only in stele.
    alpha("AutoPromoteLearners").built(),
];

/// Applies `Name=bool,...` to the defaults. If a gate is repeated, the last value wins.
pub(super) fn parse(text: &str, notices: &mut Vec<String>) -> Result<Vec<Feature>, String> {
    let mut given = HashMap::new();
    for item in split_list(text) {
        let Some((name, value)) = item.split_once('=') else {
            return Err(format!("missing bool value for {item}"));
        };
        let (name, is_on) = (name.trim(), parse_bool(value.trim())?);
        match GATES.iter().find(|gate| gate.name == name) {
            Some(gate) => given.insert(gate.name, is_on),
            None => return Err(format!("unrecognized feature gate: {name}")),
        };
    }
    let (mut features, mut ignored) = (Vec::new(), Vec::new());
    for gate in GATES {
        let for_stage = match gate.stage {
            "ALPHA" => given.get("AllAlpha"),
            _ => given.get("AllBeta"),
        };
        let is_on = *given.get(gate.name).or(for_stage).unwrap_or(&gate.is_on);
        if is_on != gate.is_on && !gate.is_built {
            ignored.push(gate.name);
        }
        features.push(Feature { is_on, ..*gate });
    }
    if is_on(&features, "LeaseCheckpointPersist") && !is_on(&features, "LeaseCheckpoint") {
        return Err("feature LeaseCheckpointPersist needs feature LeaseCheckpoint".to_owned());
    }
    note_list(notices, "feature gates accepted without effect", ignored);
    Ok(features)
}

pub(super) fn is_on(features: &[Feature], name: &str) -> bool {
    features.iter().any(|gate| gate.name == name && gate.is_on)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names of the gates that are on.
    fn on(text: &str) -> Vec<&'static str> {
        let mut features = parse(text, &mut Vec::new()).unwrap();
        features.retain(|feature| feature.is_on);
        features.iter().map(|feature| feature.name).collect()
    }

    #[test]
    fn switches_apply_to_defaults() {
        let defaults = "TxnModeWriteWithSharedBuffer LeaseCheckpoint FastLeaseKeepAlive";
        assert_eq!(on("").join(" "), defaults);
        assert_eq!(on("AllBeta=false,LeaseCheckpoint=false"), [""; 0]);
        let only_one = on("AllBeta=false, AllAlpha=0, FastLeaseKeepAlive=1");
        assert_eq!(only_one, ["FastLeaseKeepAlive"]);
        assert_eq!(on("AllAlpha=true,AllBeta=false").len(), 10);
        assert_eq!(on("NonBlockingDefrag=1,LeaseCheckpointPersist=1").len(), 5);
        let mut notices = Vec::new();
        parse("InitialCorruptCheck=1,CompactHashCheck=1", &mut notices).unwrap();
        assert!(notices[0].ends_with("without effect: CompactHashCheck"));
    }

    #[test]
    fn bad_switches_are_refused() {
        let error = |text| parse(text, &mut Vec::new()).unwrap_err();
        assert_eq!(error("Fancy=true"), "unrecognized feature gate: Fancy");
        assert_eq!(error("AllAlpha"), "missing bool value for AllAlpha");
        assert!(error("CompactHashCheck=yes").starts_with("not a boolean"));
        assert!(error("LeaseCheckpointPersist=true,LeaseCheckpoint=false").contains("needs"));
    }
}
