//! A small library, into which `planted.py` plants breaks.

mod private {
    pub struct Opaque {
        pub shown: u8,
        secret: u8,
    }

    impl Opaque {
        pub fn part(&self, number: u32) -> Nameless {
            Nameless
        }
    }

    pub struct Nameless;

    impl Nameless {
        pub const fn size(&self) {}
    }
}
pub use private::Opaque;

pub mod store {
    pub fn open<T: Clone>(name: T) {}

    pub const LIMIT: usize = 1;

    #[derive(Clone)]
    pub struct Literal {
        pub key: Vec<u8>,
    }

    pub enum Mode {
        Fast,
        Slow(u16),
    }

    pub trait Disk {
        fn write(&self);
        fn sync(&self) {}
    }
}

#[doc(hidden)]
pub mod earlier {
    pub use crate::store::*;
}
