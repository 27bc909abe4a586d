//! Images and registries.

use dunlin_model::RegistryLogin;

use super::{Client, ClientError, ExecInput, ExecOutput, exec};
use crate::{
    ExecFrame, ImageContent, ImageList, ImageQuestion, ImagesRequest, LayersFound, LayersRequest,
    LoginCheck, LoginVerdict, PruneImages, StoredImageList, StoredImages, routes,
};

impl Client {
    /// Resolves image tags for services of a namespace. Results are in request order.
    pub async fn images(
        &self,
        namespace: &str,
        images: Vec<ImageQuestion>,
    ) -> Result<Vec<ImageContent>, ClientError> {
        let path = routes::in_namespace(routes::IMAGES, namespace);
        let list: ImageList = self.post(&path, &ImagesRequest { images }).await?;
        Ok(list.images)
    }

    /// Starts loading an image archive into the node's engine. The caller then sends input chunks and the end of input.
    pub async fn load_image(
        &self,
        namespace: &str,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        let path = routes::in_namespace(routes::IMAGE_ARCHIVE, namespace);
        tokio::time::timeout(self.timeout, exec::open(self, &path, &ExecFrame::Ping))
            .await
            .map_err(|_elapsed| self.too_late())?
    }

    /// Counts the layers of an image that the node already has, starting from the base layer.
    pub async fn image_layers(
        &self,
        namespace: &str,
        layers: Vec<String>,
    ) -> Result<usize, ClientError> {
        let path = routes::in_namespace(routes::IMAGE_LAYERS, namespace);
        let found: LayersFound = self.post(&path, &LayersRequest { layers }).await?;
        Ok(found.there)
    }

    /// The images on the disks of all nodes.
    pub async fn stored_images(&self) -> Result<Vec<StoredImages>, ClientError> {
        let list: StoredImageList = self.get(routes::STORED_IMAGES).await?;
        Ok(list.nodes)
    }

    /// Removes unused images that Dunlin pulled or loaded, on all nodes, and returns them.
    pub async fn prune_images(&self, prune: PruneImages) -> Result<Vec<StoredImages>, ClientError> {
        let list: StoredImageList = self.post(routes::STORED_IMAGES, &prune).await?;
        Ok(list.nodes)
    }

    /// Asks the node to check a login against a registry.
    pub async fn check_login(
        &self,
        namespace: &str,
        registry: &str,
        login: &RegistryLogin,
    ) -> Result<LoginVerdict, ClientError> {
        let path = routes::in_namespace(routes::LOGIN_CHECK, namespace);
        let (registry, login) = (registry.to_owned(), login.clone());
        self.post(&path, &LoginCheck { registry, login }).await
    }
}
