//! Parses `--feature-gates`.
//!
//! All of etcd 3.7's gates are accepted, because an unknown gate is a startup error and manifests
//! use them (kubeadm passes `InitialCorruptCheck=true`). A gate that has no effect in stele causes
//! a warning if it differs from its default.
//!
//! Unlike in etcd, lease checkpoints are on by default and always persist. `AutoPromoteLearners`
//! exists only in stele.

/// A feature's maturity, shown in the metric's `stage` label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
}

impl Stage {
    pub fn name(self) -> &'static str {
        match self {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        }
    }
}

pub(super) struct Gate {
    pub(super) name: &'static str,
    pub(super) stage: Stage,
    pub(super) is_on_by_default: bool,
    /// Whether the gate has an effect in stele.
    is_built: bool,
}

impl Gate {
    const fn built(mut self) -> Gate {
        self.is_built = true;
        self
    }

    const fn on(mut self) -> Gate {
        self.is_on_by_default = true;
        self
    }
}

const fn alpha(name: &'static str) -> Gate {
    Gate {
        name,
        stage: Stage::Alpha,
        is_on_by_default: false,
        is_built: false,
    }
}

const fn beta(name: &'static str) -> Gate {
    Gate {
        name,
        stage: Stage::Beta,
        is_on_by_default: true,
        is_built: false,
    }
}

const GATES: &[Gate] = &[
    alpha("StopGRPCServiceOnDefrag"),
    alpha("InitialCorruptCheck").built(),
    alpha("CompactHashCheck"),
    beta("TxnModeWriteWithSharedBuffer"),
    alpha("LeaseCheckpoint").built().on(),
    alpha("LeaseCheckpointPersist"),
    alpha("SetMemberLocalAddr").built(),
    beta("FastLeaseKeepAlive"),
    alpha("PriorityRequest"),
    // From etcd 3.8. Defragmentation never blocks here.
    alpha("NonBlockingDefrag"),
    // Only in stele.
    alpha("AutoPromoteLearners").built(),
];

pub(super) fn find(name: &str) -> Option<&'static Gate> {
    GATES.iter().find(|gate| gate.name == name)
}

/// A feature gate with its effective value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    pub stage: Stage,
    pub is_on: bool,
}

/// Applies `switches` to the defaults; the last value wins. `AllAlpha` and `AllBeta` set the gates
/// that are not named explicitly. Both are in the result, because the metrics show them.
pub(super) fn resolve(switches: &[(String, bool)]) -> Result<Vec<Feature>, String> {
    const GROUPS: [(&str, Stage); 2] = [("AllAlpha", Stage::Alpha), ("AllBeta", Stage::Beta)];
    let last = |name: &str| {
        switches
            .iter()
            .rev()
            .find(|(n, _)| n == name)
            .map(|(_, on)| *on)
    };
    for (name, _) in switches {
        if find(name).is_none() && !GROUPS.iter().any(|(group, _)| group == name) {
            return Err(format!("unrecognized feature gate: {name}"));
        }
    }
    let feature = |gate: &Gate| {
        let group = GROUPS.iter().find(|(_, stage)| *stage == gate.stage);
        let is_on = last(gate.name)
            .or_else(|| last(group?.0))
            .unwrap_or(gate.is_on_by_default);
        Feature {
            name: gate.name,
            stage: gate.stage,
            is_on,
        }
    };
    let groups = GROUPS.iter().map(|&(name, stage)| Feature {
        name,
        stage,
        is_on: last(name).unwrap_or(false),
    });
    let features: Vec<Feature> = GATES.iter().map(feature).chain(groups).collect();
    if is_on(&features, "LeaseCheckpointPersist") && !is_on(&features, "LeaseCheckpoint") {
        let text = "feature LeaseCheckpointPersist needs feature LeaseCheckpoint";
        return Err(text.to_owned());
    }
    Ok(features)
}

pub(super) fn is_on(features: &[Feature], name: &str) -> bool {
    let mut features = features.iter();
    features.any(|feature| feature.name == name && feature.is_on)
}

/// The features that differ from their default but have no effect in stele.
pub(super) fn moved(features: &[Feature]) -> Vec<&'static str> {
    let is_moved = |feature: &&Feature| {
        let gate = find(feature.name);
        gate.is_some_and(|gate| gate.is_on_by_default != feature.is_on && !gate.is_built)
    };
    features
        .iter()
        .filter(is_moved)
        .map(|feature| feature.name)
        .collect()
}

/// Reads `Name=bool,...`.
pub(super) fn parse(text: &str) -> Result<Vec<(String, bool)>, String> {
    let pair = |item: String| {
        let (name, value) = item
            .split_once('=')
            .ok_or_else(|| format!("missing bool value for {item}"))?;
        match super::value::Kind::Bool.parse(value.trim())? {
            super::value::Value::Bool(is_on) => Ok((name.trim().to_owned(), is_on)),
            _ => unreachable!("a boolean is read as one"),
        }
    };
    super::value::split_list(text)
        .into_iter()
        .map(pair)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(text: &str) -> Result<Vec<&'static str>, String> {
        let features = resolve(&parse(text)?)?;
        Ok(features
            .iter()
            .filter(|feature| feature.is_on)
            .map(|feature| feature.name)
            .collect())
    }

    #[test]
    fn switches_apply_to_defaults() {
        let defaults = [
            "TxnModeWriteWithSharedBuffer",
            "LeaseCheckpoint",
            "FastLeaseKeepAlive",
        ];
        assert_eq!(on("").unwrap(), defaults);
        assert_eq!(on("AllBeta=false,LeaseCheckpoint=false").unwrap(), [""; 0]);
        assert_eq!(
            on("AllBeta=false, AllAlpha=0, FastLeaseKeepAlive=1").unwrap(),
            ["FastLeaseKeepAlive"]
        );
        assert_eq!(on("AllAlpha=true,AllBeta=false").unwrap().len(), 10);
        assert!(on("NonBlockingDefrag=true").is_ok());
        assert_eq!(
            moved(
                &resolve(&parse("InitialCorruptCheck=true,CompactHashCheck=true").unwrap())
                    .unwrap()
            ),
            ["CompactHashCheck"]
        );
    }

    #[test]
    fn bad_switches_are_refused() {
        assert_eq!(
            on("Fancy=true").unwrap_err(),
            "unrecognized feature gate: Fancy"
        );
        assert_eq!(
            on("CompactHashCheck").unwrap_err(),
            "missing bool value for CompactHashCheck"
        );
        assert!(on("CompactHashCheck=yes").is_err());
        assert!(on("LeaseCheckpointPersist=true,LeaseCheckpoint=false").is_err());
        assert!(on("LeaseCheckpointPersist=true").is_ok());
    }
}
