pub use dunlin_model::{BadUrl, Url};
