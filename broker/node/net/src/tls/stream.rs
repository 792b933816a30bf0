//! A TLS stream with bounded buffers, so that the node can [account for](LimitedTls::memory_bytes) their memory up front.
//!
//! With rustls's defaults, a peer can pin 64 KiB with an unfinished handshake message, even after logging in. By not reading, it
//! can pin another 64 KiB of output, plus an unlimited number of `KeyUpdate` responses (RFC 8446, section 4.6.3).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::limits::{HANDSHAKE_BYTES, TLS_RECORD_BYTES, TLS_SESSION_MEMORY};

/// Length of the longest encrypted record with its header (RFC 5246, section 6.2.3).
const ENCRYPTED_RECORD_BYTES: usize = 5 + TLS_RECORD_BYTES + 2_048;

/// A TLS stream after its handshake.
pub struct LimitedTls<S> {
    /// Boxed to keep connection futures small.
    stream: Box<TlsStream<Transport<S>>>,
    /// An error that followed the data returned by the last read. The next read reports it.
    read_error: Option<io::Error>,
}

/// The underlying stream, with a limit on how much may be read from it.
struct Transport<S> {
    stream: S,
    /// How many more bytes may be read before the handshake must finish or rustls must yield plaintext.
    allowed_bytes: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> LimitedTls<S> {
    /// Performs the server side of the handshake.
    ///
    /// # Errors
    /// Fails if the handshake fails or the peer sends more than [`HANDSHAKE_BYTES`] during it.
    pub async fn accept(config: Arc<ServerConfig>, stream: S) -> io::Result<Self> {
        let handshake = TlsAcceptor::from(config).accept(Transport::new(stream));
        Ok(Self::new(handshake.await?.into()))
    }

    /// Performs the client side of the handshake with the server `name`. See [`Self::accept`].
    pub async fn connect(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        stream: S,
    ) -> io::Result<Self> {
        let handshake = TlsConnector::from(config).connect(name, Transport::new(stream));
        Ok(Self::new(handshake.await?.into()))
    }

    fn new(stream: TlsStream<Transport<S>>) -> Self {
        let mut this = Self {
            stream: Box::new(stream),
            read_error: None,
        };
        this.allow_next_record();
        this
    }

    /// Limits buffered output to `bytes`, which must not exceed [`TLS_RECORD_BYTES`].
    pub(crate) fn limit_output(&mut self, bytes: usize) {
        match &mut *self.stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(bytes)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(bytes)),
        }
    }

    /// Estimates how much memory the peer can pin once [`Self::limit_output`] has been called, including its certificates.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let chain = self.state().peer_certificates().unwrap_or_default();
        let certificates: usize = chain.iter().map(|certificate| certificate.len()).sum();
        TLS_SESSION_MEMORY + certificates as u64
    }

    /// Returns the results of the handshake.
    pub fn state(&self) -> &CommonState {
        self.stream.get_ref().1
    }

    /// Returns the underlying stream.
    pub(crate) fn get_ref(&self) -> &S {
        &self.stream.get_ref().0.stream
    }

    /// Returns the underlying stream mutably.
    pub(crate) fn get_mut(&mut self) -> &mut S {
        &mut self.stream.get_mut().0.stream
    }

    fn allow_next_record(&mut self) {
        self.stream.get_mut().0.allowed_bytes = ENCRYPTED_RECORD_BYTES;
    }

    /// Flushes pending output. Call this before writing, because every write attempt can queue a `KeyUpdate` response, even if
    /// the buffer is full.
    fn poll_empty_output(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.state().wants_write() {
            return Pin::new(&mut self.stream).poll_flush(context);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for LimitedTls<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.read_error.take() {
            return Poll::Ready(Err(error));
        }
        // Avoid tokio-rustls's `poll_read`: it can decrypt several records at once, and each needs its own read allowance.
        let start = buffer.filled().len();
        while buffer.remaining() > 0 {
            let has_read = buffer.filled().len() > start;
            let plaintext = match Pin::new(&mut self.stream).poll_fill_buf(context) {
                Poll::Ready(Ok([])) => break,
                Poll::Ready(Ok(plaintext)) => plaintext,
                Poll::Ready(Err(error)) if has_read => {
                    self.read_error = Some(error);
                    break;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if has_read => break,
                Poll::Pending => return Poll::Pending,
            };
            let len = plaintext.len().min(buffer.remaining());
            buffer.put_slice(&plaintext[..len]);
            Pin::new(&mut self.stream).consume(len);
            self.allow_next_record();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for LimitedTls<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_empty_output(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_empty_output(context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S> Transport<S> {
    fn new(stream: S) -> Self {
        Self {
            stream,
            allowed_bytes: HANDSHAKE_BYTES,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Transport<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.allowed_bytes == 0 {
            let text = format!(
                "the peer's TLS handshake exceeds {HANDSHAKE_BYTES} bytes, or a later handshake message exceeds one record"
            );
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::QuotaExceeded, text)));
        }
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let len = buffer.filled().len() - start;
        self.allowed_bytes = self.allowed_bytes.saturating_sub(len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Result, bail};
    use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
    use futures::FutureExt;
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::crypto::cipher;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ConnectionTrafficSecrets, RootCertStore};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio_rustls::client;

    use super::*;

    const PIPE_BYTES: usize = 100_000;

    /// Content types of records (RFC 8446, section 5.1).
    const HANDSHAKE: u8 = 22;
    const APPLICATION_DATA: u8 = 23;

    fn configs() -> Result<(Arc<ServerConfig>, Arc<ClientConfig>)> {
        let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        let key = PrivatePkcs8KeyDer::from(signed.signing_key.serialize_der());
        let server = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![signed.cert.der().clone()], key.into())?;
        let mut roots = RootCertStore::empty();
        roots.add(signed.cert.der().clone())?;
        let mut client = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.enable_secret_extraction = true;
        Ok((Arc::new(server), Arc::new(client)))
    }

    async fn connection() -> Result<(LimitedTls<DuplexStream>, client::TlsStream<DuplexStream>)> {
        let (server_config, client_config) = configs()?;
        let (near, far) = duplex(PIPE_BYTES);
        let (mut server, client) = tokio::try_join!(
            LimitedTls::accept(server_config, near),
            TlsConnector::from(client_config).connect("localhost".try_into()?, far),
        )?;
        server.limit_output(TLS_RECORD_BYTES);
        Ok((server, client))
    }

    /// Returns 48,000 bytes of a `ClientHello` that announces 65,000.
    fn unfinished_message() -> Vec<u8> {
        let mut message = vec![1, 0];
        message.extend(65_000_u16.to_be_bytes());
        message.resize(48_000, 0);
        message
    }

    fn record_header(content_type: u8, len: usize) -> [u8; 5] {
        let [high, low] = (len as u16).to_be_bytes();
        [content_type, 3, 3, high, low]
    }

    fn unsent_bytes(server: &mut LimitedTls<DuplexStream>) -> Result<usize> {
        let TlsStream::Server(stream) = &mut *server.stream else {
            bail!("the stream is a client");
        };
        let state = stream.get_mut().1.process_new_packets()?;
        Ok(state.tls_bytes_to_write())
    }

    #[tokio::test]
    async fn full_records_pass_in_both_directions() -> Result<()> {
        let (mut server, mut client) = connection().await?;
        let sent: Vec<u8> = (0..1_000_000_u32).map(|at| (at % 251) as u8).collect();
        let echo = async {
            let mut request = Vec::new();
            server.read_to_end(&mut request).await?;
            server.write_all(&request).await?;
            server.shutdown().await
        };
        let mut received = Vec::new();
        let request = async {
            client.write_all(&sent).await?;
            client.shutdown().await?;
            client.read_to_end(&mut received).await
        };
        tokio::try_join!(echo, request)?;
        assert!(received == sent);
        Ok(())
    }

    #[tokio::test]
    async fn long_handshake_is_refused() -> Result<()> {
        let (near, mut far) = duplex(PIPE_BYTES);
        for part in unfinished_message().chunks(TLS_RECORD_BYTES) {
            far.write_all(&record_header(HANDSHAKE, part.len())).await?;
            far.write_all(part).await?;
        }
        far.shutdown().await?;
        let error = LimitedTls::accept(configs()?.0, near).await.err();
        assert_eq!(
            error.map(|it| it.kind()),
            Some(io::ErrorKind::QuotaExceeded)
        );
        Ok(())
    }

    #[tokio::test]
    async fn long_handshake_message_after_the_handshake_is_refused() -> Result<()> {
        let (mut server, client) = connection().await?;
        // rustls sends no such message, so the test encrypts the records itself (RFC 8446, section 5.2).
        let (mut far, client) = client.into_inner();
        let (first, secrets) = client.dangerous_extract_secrets()?.tx;
        let ConnectionTrafficSecrets::Aes256Gcm { key, iv } = secrets else {
            bail!("rustls prefers another cipher");
        };
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref())?);
        for (number, part) in (first..).zip(unfinished_message().chunks(TLS_RECORD_BYTES)) {
            let mut content = [part, &[HANDSHAKE]].concat();
            let header = record_header(APPLICATION_DATA, content.len() + AES_256_GCM.tag_len());
            let nonce = Nonce::assume_unique_for_key(cipher::Nonce::new(&iv, number).0);
            key.seal_in_place_append_tag(nonce, Aad::from(header), &mut content)?;
            far.write_all(&header).await?;
            far.write_all(&content).await?;
        }
        far.shutdown().await?;
        let error = server.read_u8().await.expect_err("there is no plaintext");
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
        Ok(())
    }

    #[tokio::test]
    async fn client_that_does_not_read_keeps_one_record_despite_key_updates() -> Result<()> {
        let (mut server, mut client) = connection().await?;
        let output = vec![0; 2 * PIPE_BYTES];
        for _ in 0..1_000 {
            assert!(server.write_all(&output).now_or_never().is_none());
            client.get_mut().1.refresh_traffic_keys()?;
            client.write_u8(0).await?;
            client.flush().await?;
            server.read_u8().await?;
        }
        let unsent = unsent_bytes(&mut server)?;
        assert!(unsent <= ENCRYPTED_RECORD_BYTES, "{unsent} bytes");
        Ok(())
    }
}
