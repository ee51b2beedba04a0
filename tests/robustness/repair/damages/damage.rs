//! Draws damages from a seed, and inflicts them on a data directory.

use std::path::Path;
use std::{fs, io};

use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::repair::files::{self, BLOB, CURRENT, MANIFEST, SEGMENT, TABLE};
use crate::support::process::Server;
use crate::support::settings::{pick, random};
use crate::support::wait::Wait;

/// Every ten damages have these targets, in a random order.
const TARGETS: [Target; 10] = [
    Target::File(TABLE),
    Target::File(TABLE),
    Target::File(BLOB),
    Target::File(MANIFEST),
    Target::File(CURRENT),
    Target::File(SEGMENT),
    Target::File(SEGMENT),
    Target::OtherFile,
    Target::OtherFile,
    Target::Directory,
];

#[derive(Clone, Copy, PartialEq)]
enum Target {
    File(&'static str),
    /// Any file of a kind that [`TARGETS`] does not name.
    OtherFile,
    Directory,
}

#[derive(Clone, Copy)]
enum Harm {
    Flip,
    Truncate,
    Remove,
}

/// The member's state when it gets the damage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    Running,
    Stopped,
    Killed,
}

pub struct Damage {
    /// The victim's number, counted from the leader's.
    pub after_leader: usize,
    pub state: State,
    target: Target,
    harm: Harm,
    /// Chooses the file and the offset. The files differ between runs, and that must not change the
    /// later damages.
    seed: u64,
}

impl Damage {
    pub fn draw(seed: u64) -> impl Iterator<Item = Damage> {
        use State::{Killed, Running, Stopped};
        let (mut random, mut targets) = (random(seed), TARGETS);
        (0..TARGETS.len()).cycle().map(move |index| {
            if index == 0 {
                targets.shuffle(&mut random);
            }
            Damage {
                after_leader: pick(&mut random, &[0, 0, 1, 2]),
                state: pick(&mut random, &[Running, Running, Stopped, Killed]),
                target: targets[index],
                harm: pick(&mut random, &[Harm::Flip, Harm::Truncate, Harm::Remove]),
                seed: random.random(),
            }
        })
    }

    /// Returns the kind of the damaged file, and a description of the damage.
    pub async fn inflict(&self, server: &Server) -> (String, String) {
        if self.target == Target::Directory {
            files::empty(server);
            return ("directory".to_owned(), "emptied the directory".to_owned());
        }
        let (mut random, folder) = (random(self.seed), server.data_dir());
        let wait = Wait::until("a file is damaged");
        loop {
            let mut paths = files::below(&folder);
            paths.retain(|path| Target::of(path) == self.target);
            if let Some(path) = paths.choose(&mut random)
                && let Some(done) =
                    files::unless_gone(self.harm.inflict(path, &mut random)).flatten()
            {
                let name = path.strip_prefix(&folder).unwrap().display();
                return (files::kind(path).to_owned(), format!("{done} {name}"));
            }
            wait.again(files::below(&folder)).await;
        }
    }
}

impl Target {
    fn of(path: &Path) -> Target {
        let names_it =
            |target: &Target| matches!(target, Target::File(kind) if *kind == files::kind(path));
        TARGETS
            .into_iter()
            .find(names_it)
            .unwrap_or(Target::OtherFile)
    }
}

impl Harm {
    /// Returns what it has done, or `None` if the caller must draw again.
    fn inflict(self, path: &Path, random: &mut StdRng) -> io::Result<Option<String>> {
        let content = files::read(path)?;
        // Most of a segment is unused, and damage there would rarely test anything.
        let used = content.iter().rposition(|byte| *byte != 0);
        let offset = used.map(|last| random.random_range(0..=last));
        let done = match (self, offset) {
            (Harm::Remove, _) => {
                fs::remove_file(path)?;
                "removed".to_owned()
            }
            (_, None) => return Ok(None),
            (Harm::Truncate, Some(offset)) => {
                files::truncate(path, offset)?;
                format!("kept {offset} of {} bytes of", content.len())
            }
            (Harm::Flip, Some(offset)) => {
                let bit = random.random_range(0..8);
                let (old, new) = (content[offset], content[offset] ^ (1 << bit));
                // This would look like a later release's directory, which a member must refuse.
                if files::kind(path) == "FORMAT" && new.is_ascii_digit() && new > old {
                    return Ok(None);
                }
                files::overwrite(path, offset, &[new])?;
                format!(
                    "flipped bit {bit} at {offset} of {} bytes of",
                    content.len()
                )
            }
        };
        Ok(Some(done))
    }
}
