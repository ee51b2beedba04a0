//! Where the values of the flags come from.
//!
//! `precedence` reads the command line and the variables, or the configuration `file`, which is
//! `yaml`. `bitnami` translates the variables of Bitnami's image.

pub(super) mod bitnami;
mod file;
pub(super) mod precedence;
pub(super) mod yaml;
