//! Tests that a server in the image finds the data that another image has left at its default path.

use std::fs;

use stele::internals::config::{self, Action};

/// Up to 3.5.6, etcd's image kept its data in `/NAME.etcd`. This name leads to a temporary folder.
#[test]
fn only_the_image_uses_the_data_of_an_old_image_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let former = dir.path().join("old.etcd");
    fs::create_dir_all(former.join("member/snap")).unwrap();
    fs::write(former.join("member/snap/db"), "data").unwrap();
    let name = dir.path().strip_prefix("/").unwrap().join("old");

    for (is_in_image, finds_data) in [("yes", true), ("no", false)] {
        let flags = [format!("--name={}", name.display())];
        let variables = [("STELE_IN_IMAGE".to_owned(), is_in_image.to_owned())];
        let Action::Serve(config) = config::read(flags, variables).unwrap() else {
            panic!("these are the options of a server");
        };
        assert_eq!(
            config.data_dir == former,
            finds_data,
            "{:?}",
            config.data_dir
        );
    }
}
