//! Container images, written without a container engine, for the tests and the demo. Releases use `deploy/Dockerfile` instead.
//!
//! An archive is both an OCI image layout (`oci-layout`, `index.json`, `blobs/`) and an archive of
//! `docker save` (`manifest.json`). `ctr images import`, `docker load` and `kind load
//! image-archive` can read it. Equal input gives equal bytes: entries are sorted, owned by root and
//! dated 1970.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `release` | the images of broker and operator, built from this checkout |
//! | `image` | an image and its archive |
//! | `configuration`, `layer` | the settings and the files of an image |

mod configuration;
mod image;
mod layer;
pub mod release;

pub use configuration::{Configuration, USER};
pub use image::{Architecture, Image, hexadecimal};
pub use layer::{Layer, capability_attribute};
