//! Reports a run. Prints the results, and writes them to a JSON file.

mod json;
mod table;

use std::fs;
use std::io;

use self::json::Machine;
pub use self::json::etcd_version;
use crate::options::Options;
use crate::rounds::Row;

pub fn write(rows: &[Row], options: &Options) -> io::Result<()> {
    let machine = Machine::this();
    let kind = if options.is_cluster {
        "run of clusters of three"
    } else {
        "run"
    };
    let caption = format!("{}; {} {kind}", machine.caption(), options.mode.name());
    println!("{caption}\n\n{}", table::text(rows));

    fs::create_dir_all(&options.out)?;
    let path = options.out.join("load.json");
    fs::write(&path, json::text(rows, machine, options))?;
    println!("{}", path.display());
    Ok(())
}
