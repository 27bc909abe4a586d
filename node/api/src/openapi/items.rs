//! Secrets, configs and images.

use crate::*;

operation! {
    /// Lists secrets without their content.
    secrets: get SECRETS in "secrets",
    params(ItemQuery)
    => ItemList
}

operation! {
    /// Returns a secret in full, except for its value.
    secret: get SECRET in "secrets",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name"))
    => ItemDetail
}

operation! {
    /// Creates a secret, or changes its content or labels.
    put_secret: put SECRET in "secrets",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name")),
    takes ItemRequest
    => ChangeResponse
}

operation! {
    /// Says whether this value would change a secret, and changes nothing. Needs the right to change the secret.
    plan_secret: post SECRET_PLAN in "secrets",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name")),
    takes ItemRequest
    => ChangeResponse
}

operation! {
    /// Removes a secret that no service uses.
    remove_secret: delete SECRET in "secrets",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}

operation! {
    /// Resolves image tags to digests for services of a namespace, on the answering node or in the registries.
    images: post IMAGES in "images",
    params(("namespace" = String, Path, description = "The namespace whose logins are used")),
    takes ImagesRequest
    => ImageList
}

operation! {
    /// Loads an image into the engine of the answering node. The request uses exec frames: 2 a chunk of the archive; 5
    /// a ping, every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the image is loaded, or 10
    /// an error (ErrorBody). Tags in the archive are ignored.
    load_image: post IMAGE_ARCHIVE in "images",
    params(("namespace" = String, Path, description = "The namespace whose services use it"))
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Counts the layers of an image that the answering node's engine already has. An archive of the image may omit
    /// them.
    image_layers: post IMAGE_LAYERS in "images",
    params(("namespace" = String, Path, description = "The namespace whose services use it")),
    takes LayersRequest
    => LayersFound
}

operation! {
    /// Lists the images on the disks of all nodes.
    stored_images: get STORED_IMAGES in "images"
    => StoredImageList
}

operation! {
    /// Removes unused images that Dunlin pulled or loaded, on all nodes, and returns them.
    prune_images: post STORED_IMAGES in "images",
    takes PruneImages
    => StoredImageList
}

operation! {
    /// Checks a login against a registry without storing it.
    check_login: post LOGIN_CHECK in "images",
    params(("namespace" = String, Path, description = "The namespace that the login is for")),
    takes LoginCheck
    => LoginVerdict
}

operation! {
    /// Lists configs without their content.
    configs: get CONFIGS in "configs",
    params(ItemQuery)
    => ItemList
}

operation! {
    /// Returns a config with its content.
    config: get CONFIG in "configs",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name"))
    => ItemDetail
}

operation! {
    /// Creates a config, or changes its content or labels.
    put_config: put CONFIG in "configs",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name")),
    takes ItemRequest
    => ChangeResponse
}

operation! {
    /// Removes a config that no service uses.
    remove_config: delete CONFIG in "configs",
    params(("namespace" = String, Path, description = "Its namespace"), ("name" = String, Path, description = "Its name"))
    => ChangeResponse
}
