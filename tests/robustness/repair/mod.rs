//! Damages the files of real members, and checks that they contain the damage and repair it.
//!
//! [`damages`] draws damages at random under load, and [`wipes`] empties most directories at once.
//! [`transient`] has faults that pass, such as a late volume, which must do no harm.
//! [`store`], [`forgetting`] and [`auto`] have one test for each rule. Only [`timing`] judges a
//! time. The tests see what an operator sees: [`files`], [`keys`], and a [`member`]'s probes and log.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_REPAIR_SHORT | fewer damages and transient faults, and a sample of the wipes | off |
//! | STELE_REPAIR_ROUNDS | the number of damages | 200, short: 15 |
//! | STELE_REPAIR_SEED | repeats the choice of damages and transient faults, but not the files' contents | from the clock, short: 1 |
//! | STELE_REPAIR_FAULTS | the number of transient faults that are drawn | 60, short: 3 |
//! | STELE_REPAIR_CASES | only these transient faults: names or seeds, separated by commas | all |
//! | STELE_REPAIR_CLUSTERS | how many transient faults run at once | 8 |
//! | STELE_REPAIR_SUBJECT | `etcd`: real etcd gets the late volumes | `stele` |
//! | STELE_REPAIR_MEGABYTES | the size of the store whose repair is timed | 2000 |

mod auto;
mod damages;
mod files;
mod forgetting;
mod keys;
mod member;
mod store;
mod timing;
mod transient;
mod wipes;
