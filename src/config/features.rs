//! Parses `--feature-gates`.
//!
//! An unknown gate is a startup error. All of etcd 3.7's gates are accepted, because existing
//! manifests use them (kubeadm passes `InitialCorruptCheck=true`). A gate that has no effect in
//! stele causes a warning if it differs from its default.
//!
//! Unlike in etcd, lease checkpoints are on by default and always persist. `AutoPromoteLearners`
//! exists only in stele.

use std::collections::HashMap;
use std::fmt;

use super::note_list;
use super::value::{parse_bool, split_list};

/// Defines [`FeatureGate`], whose variants are spelled as on the command line, and `GATES`.
macro_rules! gates {
    ($($gate:ident: $stage:ident $(.$with:ident())*,)*) => {
        /// The name of a feature gate.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub(super) enum FeatureGate {
            $($gate,)*
        }

        /// All gates with their defaults.
        const GATES: &[Feature] = &[$($stage(FeatureGate::$gate, stringify!($gate))$(.$with())*,)*];
    };
}

gates! {
    // `AllAlpha` and `AllBeta` switch every gate of their stage that is not set explicitly.
    AllAlpha: alpha.built(),
    AllBeta: beta.built(),
    StopGRPCServiceOnDefrag: alpha,
    InitialCorruptCheck: alpha.built(),
    CompactHashCheck: alpha,
    TxnModeWriteWithSharedBuffer: beta.on(),
    LeaseCheckpoint: alpha.built().on(),
    LeaseCheckpointPersist: alpha,
    SetMemberLocalAddr: alpha.built(),
    FastLeaseKeepAlive: beta.on(),
    PriorityRequest: alpha,
    // This gate is from etcd 3.8. It has no effect, because stele's defragmentation never blocks.
    NonBlockingDefrag: alpha,
    // Only in stele.
    AutoPromoteLearners: alpha.built(),
}

impl FeatureGate {
    pub(super) fn is_on(self, features: &[Feature]) -> bool {
        features.iter().any(|each| each.gate == self && each.is_on)
    }
}

impl fmt::Display for FeatureGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A feature gate and its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// `ALPHA` or `BETA`, for the metric's `stage` label.
    pub stage: &'static str,
    pub is_on: bool,
    gate: FeatureGate,
    /// The gate that switches all gates of this stage.
    stage_gate: FeatureGate,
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

const fn alpha(gate: FeatureGate, name: &'static str) -> Feature {
    Feature {
        name,
        stage: "ALPHA",
        is_on: false,
        gate,
        stage_gate: FeatureGate::AllAlpha,
        is_built: false,
    }
}

const fn beta(gate: FeatureGate, name: &'static str) -> Feature {
    Feature {
        stage: "BETA",
        stage_gate: FeatureGate::AllBeta,
        ..alpha(gate, name)
    }
}

/// Applies `Name=bool,...` to the defaults. If a gate is repeated, the last value wins.
pub(super) fn parse(text: &str, notices: &mut Vec<String>) -> Result<Vec<Feature>, String> {
    let mut given = HashMap::new();
    for item in split_list(text) {
        let Some((name, value)) = item.split_once('=') else {
            return Err(format!("missing bool value for {item}"));
        };
        let (name, is_on) = (name.trim(), parse_bool(value.trim())?);
        match GATES.iter().find(|default| default.name == name) {
            Some(default) => given.insert(default.gate, is_on),
            None => return Err(format!("unrecognized feature gate: {name}")),
        };
    }
    let (mut features, mut ignored) = (Vec::new(), Vec::new());
    for default in GATES {
        let value = given.get(&default.gate).or(given.get(&default.stage_gate));
        let is_on = *value.unwrap_or(&default.is_on);
        if is_on != default.is_on && !default.is_built {
            ignored.push(default.name);
        }
        features.push(Feature { is_on, ..*default });
    }
    let (persist, needed) = (
        FeatureGate::LeaseCheckpointPersist,
        FeatureGate::LeaseCheckpoint,
    );
    if persist.is_on(&features) && !needed.is_on(&features) {
        return Err(format!("feature {persist} needs feature {needed}"));
    }
    note_list(notices, "feature gates accepted without effect", ignored);
    Ok(features)
}

/// Lists the gates for the help text: those that work with their defaults, then the others.
pub(super) fn help() -> String {
    let (built, others): (Vec<&Feature>, _) = GATES.iter().partition(|gate| gate.is_built);
    let built = built
        .iter()
        .map(|gate| format!("{}={}", gate.name, gate.is_on));
    format!(
        "Gates and their defaults: {}. Gates without effect: {}.",
        Vec::from_iter(built).join(", "),
        Vec::from_iter(others.iter().map(|gate| gate.name)).join(", ")
    )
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
        assert!(error("CompactHashCheck=maybe").starts_with("not a boolean"));
        assert!(error("LeaseCheckpointPersist=true,LeaseCheckpoint=false").contains("needs"));
    }
}
