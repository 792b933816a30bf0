//! Reads and writes backup objects. See [`manifest`](crate::manifest) for the layout.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::Notify;
use warren_platform::random::random;
use warren_resources::alarms::memory_limit::process_memory_limit;

use crate::http::ObjectLimit;
use crate::location::Location;
use crate::manifest::{Corrupt, Manifest, PART_BYTES, Part};

/// Directory of the manifests.
pub(crate) const MANIFESTS: &str = "manifests";

/// Directory of the parts.
pub(crate) const PARTS: &str = "parts";

/// Directory of markers for the parts that a leader found corrupt. The name is part of the format.
pub(crate) const CORRUPT: &str = "corrupt";

/// Directory with the time of the last scheduled verification.
pub(crate) const VERIFIED: &str = "verified";

/// Directory and name of the heartbeat.
const HEARTBEAT: (&str, &str) = ("heartbeat", "writer");

/// Directory and name of the object that holds the number of the oldest manifest within retention.
const WINDOW_START: (&str, &str) = ("window", "start");

/// Size limit in bytes for the heartbeat and window objects.
const NOTE_BYTES: u64 = 4 << 10;

/// How many leading bytes of a part are test-compressed to decide whether compression pays off.
const SAMPLE_BYTES: usize = 64 << 10;

/// Maximum manifest size in bytes, enough for about 600,000 parts.
const MANIFEST_BYTES: u64 = 64 << 20;

/// A manifest is also limited to this fraction of the memory limit, because decoding takes several times its size.
const MANIFEST_MEMORY_DIVISOR: u64 = 32;

/// Number of concurrent manifest downloads.
const MANIFEST_DOWNLOADS: usize = 16;

/// A manifest is too large for this process's memory limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "the object {object} has {bytes} bytes, over the limit of {limit}. If Warren wrote it, increase the memory limit \
     to 32 times its size"
)]
struct TooLarge {
    object: String,
    bytes: u64,
    limit: u64,
}

/// The objects of one backup. Clones share their connections.
#[derive(Debug, Clone)]
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// Notified after each successful read.
    reads: Arc<Notify>,
    /// See [`Self::reporting_corruption`].
    corruption: Option<Arc<Notify>>,
    /// The largest manifest that this process has the memory to decode, in bytes.
    pub(crate) manifest_bytes: u64,
}

/// An object whose name begins with a number.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) number: u64,
    pub(crate) bytes: u64,
}

impl Bucket {
    /// Loads the credentials, without contacting the store.
    pub(crate) fn open(location: &Location) -> anyhow::Result<Self> {
        Ok(Self {
            store: location.open()?,
            reads: Arc::default(),
            corruption: None,
            manifest_bytes: MANIFEST_BYTES.min(process_memory_limit()? / MANIFEST_MEMORY_DIVISOR),
        })
    }

    /// Notifies `reads` after each successful read.
    pub(crate) fn notifying(self, reads: Arc<Notify>) -> Self {
        Self { reads, ..self }
    }

    /// Makes downloads write a marker for each corrupt or missing part and then notify `corruption`. Only the backup's
    /// writer may use this.
    pub(crate) fn reporting_corruption(self, corruption: Arc<Notify>) -> Self {
        Self {
            corruption: Some(corruption),
            ..self
        }
    }

    /// Lists a directory in no particular order, skipping objects that Warren didn't write.
    pub(crate) fn list(&self, directory: &str) -> BoxStream<'static, anyhow::Result<Listed>> {
        self.listed(self.store.list(Some(&Path::from(directory))))
    }

    /// Lists the manifests after `number`. Some stores ignore the offset and list all of them.
    pub(crate) fn list_manifests_after(
        &self,
        number: u64,
    ) -> BoxStream<'static, anyhow::Result<Listed>> {
        let directory = Path::from(MANIFESTS);
        let offset = path(MANIFESTS, &numbered(number));
        self.listed(self.store.list_with_offset(Some(&directory), &offset))
    }

    fn listed(
        &self,
        objects: BoxStream<'static, object_store::Result<ObjectMeta>>,
    ) -> BoxStream<'static, anyhow::Result<Listed>> {
        let reads = Arc::clone(&self.reads);
        let objects = objects.inspect_ok(move |_| reads.notify_one());
        let listed = objects.try_filter_map(|object| async move {
            let is_direct = object.location.parts_count() == 2;
            if !is_direct {
                return Ok(None);
            }
            let name = object.location.filename();
            Ok(name.and_then(|name| Listed::new(name, object.size)))
        });
        listed.map_err(Into::into).boxed()
    }

    /// Returns a manifest, or `None` if it does not exist.
    pub(crate) async fn find_manifest(&self, number: u64) -> anyhow::Result<Option<Manifest>> {
        let bytes = self
            .get(MANIFESTS, &numbered(number), self.manifest_bytes)
            .await?;
        bytes
            .map(|bytes| Manifest::decode(number, &bytes))
            .transpose()
    }

    /// Returns a manifest, treating a missing one as corruption.
    pub(crate) async fn manifest(&self, number: u64) -> anyhow::Result<Manifest> {
        let found = self.find_manifest(number).await?;
        found.with_context(|| Corrupt(format!("manifest {number} is missing")))
    }

    /// Returns a manifest, or `None` if it is missing or corrupt.
    pub(crate) async fn intact_manifest(&self, number: u64) -> anyhow::Result<Option<Manifest>> {
        match self.find_manifest(number).await {
            Err(error) if error.is::<Corrupt>() => Ok(None),
            found => found,
        }
    }

    /// Downloads manifests in the given order, yielding `None` for a missing or corrupt one.
    pub(crate) fn intact_manifests(
        &self,
        numbers: impl Iterator<Item = u64> + Send + 'static,
    ) -> BoxStream<'static, anyhow::Result<(u64, Option<Manifest>)>> {
        // Concurrent downloads split the memory budget of one manifest. Any that exceed their slice are retried one at
        // a time.
        let mut concurrent = self.clone();
        let single = self.clone();
        concurrent.manifest_bytes /= MANIFEST_DOWNLOADS as u64;
        let downloads = futures::stream::iter(numbers).map(move |number| {
            let bucket = concurrent.clone();
            async move { (number, bucket.intact_manifest(number).await) }
        });
        let downloads = downloads
            .buffered(MANIFEST_DOWNLOADS)
            .then(move |(number, download)| {
                let bucket = single.clone();
                async move {
                    match download {
                        Err(error) if error.is::<TooLarge>() => {
                            Ok((number, bucket.intact_manifest(number).await?))
                        }
                        download => Ok((number, download?)),
                    }
                }
            });
        downloads.boxed()
    }

    pub(crate) async fn has_manifest(&self, number: u64) -> anyhow::Result<bool> {
        Ok(self.manifest_time(number).await?.is_some())
    }

    /// Returns when the store received a manifest, in Unix milliseconds by the store's clock.
    pub(crate) async fn manifest_time(&self, number: u64) -> anyhow::Result<Option<u64>> {
        let time = match self.store.head(&path(MANIFESTS, &numbered(number))).await {
            Ok(object) => Some(object.last_modified.timestamp_millis().max(0) as u64),
            Err(Error::NotFound { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        self.reads.notify_one();
        Ok(time)
    }

    /// Creates a manifest and returns its size in bytes, or `None` if its number is already taken. Fails if the
    /// manifest is too large for this broker to read back.
    pub(crate) async fn create_manifest(&self, manifest: &Manifest) -> anyhow::Result<Option<u64>> {
        let bytes = manifest.encode();
        let len = bytes.len() as u64;
        anyhow::ensure!(
            len <= self.manifest_bytes,
            "the next manifest would have {len} bytes, but this broker could restore at most {} (1/32 of its memory \
             limit, up to 64 MiB). Increase the memory limit, or give the broker an empty destination",
            self.manifest_bytes
        );
        let path = path(MANIFESTS, &numbered(manifest.number));
        Ok(self.create(&path, bytes).await?.then_some(len))
    }

    /// Checks that the store refuses to create an object twice.
    pub(crate) async fn check_conditional_writes(&self) -> anyhow::Result<()> {
        // Retention deletes the probe later, like any other unreferenced part.
        let probe = path(PARTS, &part_name(0));
        self.create(&probe, vec![0]).await?;
        if self.create(&probe, vec![0]).await? {
            bail!(
                "the store ignores conditional writes (If-None-Match), so two brokers could overwrite each other's \
                 backups. Upgrade the store or use a different one"
            );
        }
        Ok(())
    }

    /// Uploads the `bytes` at `offset` of a file for manifest `number`. Returns the part and the size of its object.
    pub(crate) async fn put_part(
        &self,
        number: u64,
        offset: u64,
        bytes: Vec<u8>,
    ) -> anyhow::Result<(Part, u64)> {
        let compressed = compress(&bytes);
        let part = Part {
            object: part_name(number),
            offset,
            len: bytes.len() as u32,
            crc32c: crc32c::crc32c(&bytes),
            lz4: compressed.is_some(),
            lz4_len: compressed.as_ref().map(|block| block.len() as u32),
            has_corrupt_records: false,
        };
        let object = compressed.unwrap_or(bytes);
        let len = object.len() as u64;
        self.put(PARTS, &part.object, object).await?;
        Ok((part, len))
    }

    /// Downloads a part and verifies its checksum.
    pub(crate) async fn part(&self, part: &Part) -> anyhow::Result<Bytes> {
        let download = self.download_part(part).await;
        if let Some(corruption) = &self.corruption
            && download.as_ref().is_err_and(anyhow::Error::is::<Corrupt>)
        {
            // Ignore a failure: restores must work with a read-only store, and the archiver reports write errors
            // anyway.
            let _ = self.put(CORRUPT, &part.object, Vec::new()).await;
            corruption.notify_one();
        }
        download
    }

    async fn download_part(&self, part: &Part) -> anyhow::Result<Bytes> {
        let name = &part.object;
        let object = self.get(PARTS, name, PART_BYTES).await?;
        let mut bytes =
            object.with_context(|| Corrupt(format!("the object {PARTS}/{name} is missing")))?;
        if part.lz4 {
            let len = u64::from(part.len).min(PART_BYTES) as usize;
            let decompressed = lz4_flex::block::decompress(&bytes, len);
            bytes = decompressed.unwrap_or_default().into();
        }
        ensure!(
            bytes.len() == part.len as usize && crc32c::crc32c(&bytes) == part.crc32c,
            Corrupt(format!(
                "the object {PARTS}/{name} does not match its checksum"
            ))
        );
        Ok(bytes)
    }

    pub(crate) async fn put(
        &self,
        directory: &str,
        name: &str,
        bytes: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.store.put(&path(directory, name), bytes.into()).await?;
        Ok(())
    }

    pub(crate) async fn put_heartbeat(&self, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.put(HEARTBEAT.0, HEARTBEAT.1, bytes).await
    }

    pub(crate) async fn heartbeat(&self) -> anyhow::Result<Option<Bytes>> {
        self.note(HEARTBEAT).await
    }

    /// Checks that the store accepts writes.
    pub(crate) async fn check_writes(&self) -> anyhow::Result<()> {
        self.put(HEARTBEAT.0, "probe", vec![0]).await
    }

    /// Records that the manifests before `number` have expired, so that their absence isn't mistaken for corruption.
    pub(crate) async fn put_window_start(&self, number: u64) -> anyhow::Result<()> {
        self.put(
            WINDOW_START.0,
            WINDOW_START.1,
            number.to_string().into_bytes(),
        )
        .await
    }

    /// Returns the number of the oldest manifest that the backup should have.
    pub(crate) async fn window_start(&self) -> anyhow::Result<u64> {
        let bytes = self.note(WINDOW_START).await?.unwrap_or_default();
        Ok(serde_json::from_slice(&bytes).unwrap_or(1))
    }

    /// Reads a small mutable object. Returns `None` if it is missing or oversized.
    async fn note(&self, (directory, name): (&str, &str)) -> anyhow::Result<Option<Bytes>> {
        match self.get(directory, name, NOTE_BYTES).await {
            Err(error) if error.is::<Corrupt>() => Ok(None),
            found => found,
        }
    }

    /// Returns whether a part exists and matches its checksum.
    pub(crate) async fn has_intact_part(&self, part: &Part) -> anyhow::Result<bool> {
        match self.part(part).await {
            Ok(_) => Ok(true),
            Err(error) if error.is::<Corrupt>() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes objects of a directory in any order.
    pub(crate) async fn delete(&self, directory: &str, names: &[String]) -> anyhow::Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(path(directory, name))).collect();
        let mut results = self
            .store
            .delete_stream(futures::stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Downloads an object of up to `limit` bytes. A larger one fails with [`TooLarge`] or [`Corrupt`].
    async fn get(&self, directory: &str, name: &str, limit: u64) -> anyhow::Result<Option<Bytes>> {
        let mut options = GetOptions::default();
        options.extensions.insert(ObjectLimit(limit));
        let bytes = match self.store.get_opts(&path(directory, name), options).await {
            Ok(object) if object.meta.size > limit => {
                let bytes = object.meta.size;
                let object = format!("{directory}/{name}");
                if directory == MANIFESTS && bytes <= MANIFEST_BYTES {
                    bail!(TooLarge {
                        object,
                        bytes,
                        limit
                    });
                }
                bail!(Corrupt(format!(
                    "the object {object} has {bytes} bytes, more than Warren ever writes. Check who can write to the bucket"
                )));
            }
            Ok(object) => Some(object.bytes().await?),
            Err(Error::NotFound { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        self.reads.notify_one();
        Ok(bytes)
    }

    /// Creates an object with a conditional write. Returns false if it already exists.
    async fn create(&self, path: &Path, bytes: Vec<u8>) -> anyhow::Result<bool> {
        let options = PutMode::Create.into();
        match self.store.put_opts(path, bytes.into(), options).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Listed {
    fn new(name: &str, bytes: u64) -> Option<Self> {
        let digits = name.split('-').next()?;
        // Parse as `i64` to leave headroom, so that counting up from this number can't overflow.
        let number = u64::try_from(digits.parse::<i64>().ok()?).ok()?;
        (numbered(number) == digits).then(|| Self {
            name: name.to_owned(),
            number,
            bytes,
        })
    }
}

/// Zero-pads `number`, so that stores list the names in numeric order.
pub(crate) fn numbered(number: u64) -> String {
    format!("{number:020}")
}

fn part_name(number: u64) -> String {
    format!("{}-{:016x}", numbered(number), random() as u64)
}

fn path(directory: &str, name: &str) -> Path {
    Path::from_iter([directory, name])
}

/// Compresses `bytes`, or returns `None` if that saves less than 10%.
fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    // Try a sample first, to avoid compressing a large object that won't shrink.
    if bytes.len() > SAMPLE_BYTES {
        compress_if_smaller(&bytes[..SAMPLE_BYTES])?;
    }
    compress_if_smaller(bytes)
}

fn compress_if_smaller(bytes: &[u8]) -> Option<Vec<u8>> {
    let compressed = lz4_flex::block::compress(bytes);
    (compressed.len() < bytes.len() / 10 * 9).then_some(compressed)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::catalog::tests::backup;

    #[tokio::test]
    async fn object_that_is_too_large_for_its_kind_is_not_read() {
        let (directory, bucket) = backup().await;
        let (part, _) = bucket.put_part(1, 0, vec![1]).await.unwrap();
        let objects = [
            format!("{MANIFESTS}/{}", numbered(5)),
            format!("{PARTS}/{}", part.object),
        ];
        for object in &objects {
            let file = File::create(directory.path().join(object)).unwrap();
            file.set_len(MANIFEST_BYTES + 1).unwrap();
        }
        let errors = [
            bucket.manifest(5).await.unwrap_err(),
            bucket.part(&part).await.unwrap_err(),
        ];
        for (error, object) in errors.iter().zip(&objects) {
            assert!(error.is::<Corrupt>(), "{error}");
            assert!(error.to_string().contains(object), "{error}");
        }
    }
}
