//! `x-dunlin.identity`.

use super::{Section, yes};

pub const IDENTITY: Section = Section {
    path: "services.<name>.x-dunlin.identity",
    keys: &[
        yes(
            "lifetime",
            "`30s` to `365d`; default `7d`, and `90d` at a site or on a leaf",
        ),
        yes("uid", "the user that owns the key and alone may read it"),
    ],
};
