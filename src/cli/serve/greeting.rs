//! Tells a person at a terminal where the server listens, and what to try.

use std::io::IsTerminal as _;
use std::path::Path;

use tracing::Level;

use crate::config::Config;
use crate::logging::escape_controls;
use crate::net::Url;

/// The addresses that the tools reach without `--endpoints`.
const DEFAULT_URLS: [&str; 3] = [
    "http://localhost:2379",
    "http://127.0.0.1:2379",
    "http://0.0.0.0:2379",
];

/// `None` if stderr is no terminal, or if the log level asks for less. Also `None` under the name
/// `etcd`, because programs that run etcd on a terminal expect only log lines.
pub(super) fn greeting(config: &Config) -> Option<String> {
    if !std::io::stderr().is_terminal() || config.log.level < Level::INFO {
        return None;
    }
    let url = config.listen.client.first()?;
    let program = std::env::args_os().next();
    let program = program.filter(|path| !Path::new(path).ends_with("etcd"))?;
    let (program, dir) = (program.display(), config.data_dir.display());
    let options = match DEFAULT_URLS.contains(&url.as_str()) {
        true => String::new(),
        false => format!(" --endpoints {url}"),
    };
    let http: &Url = config.listen.client_http.first().unwrap_or(url);
    let console = match config.console {
        Some(_) => format!("The console is at {http}/console/"),
        None => "For a web console, start with --stele-console=write".to_owned(),
    };
    let text = format!(
        "\nstele serves on {url}, with its data in {dir}. In another terminal, try:\n\n    \
         {program} put greeting hello{options}\n    \
         {program} get greeting{options}\n\n\
         {console}\nCtrl-C stops the server.\n\n"
    );
    Some(escape_controls(&text).into_owned())
}
