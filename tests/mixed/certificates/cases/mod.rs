//! The certificates of the test. They have no expected results, because etcd decides.

mod chains;
mod constraints;
mod extensions;
mod fields;
mod hosts;
mod subjects;

pub use self::hosts::HOSTS;
pub use self::subjects::USERS;
use super::case::Case;
use super::draft::{Draft, ca, leaf};

pub fn all() -> Vec<Case> {
    [
        chains::all(),
        constraints::all(),
        extensions::all(),
        fields::all(),
        hosts::all(),
        subjects::all(),
    ]
    .concat()
}

/// The certificate of a chain that a case changes.
#[derive(Clone, Copy)]
enum Place {
    Leaf,
    Intermediate,
    Root,
    /// A self-signed leaf that is in the CA file.
    Listed,
}

const EVERYWHERE: &[Place] = &[Place::Leaf, Place::Intermediate, Place::Root, Place::Listed];

/// The places for a change that Go may be unable to parse. In the CA file it would stop etcd.
const PRESENTED: &[Place] = &[Place::Leaf, Place::Intermediate];

/// One case for each place, with `change` applied to the certificate in that place.
fn at(places: &[Place], name: &str, change: impl Fn(Draft) -> Draft) -> Vec<Case> {
    let case = |place: &Place| match place {
        Place::Leaf => Case::of_leaf(&format!("{name} (leaf)"), change(leaf())),
        Place::Intermediate => Case::below_shared_root(
            &format!("{name} (intermediate)"),
            vec![leaf(), change(ca())],
        ),
        Place::Root => Case::of_chain(&format!("{name} (root)"), vec![leaf(), change(ca())]),
        Place::Listed => Case::of_chain(&format!("{name} (listed)"), vec![change(leaf())]),
    };
    places.iter().map(case).collect()
}
