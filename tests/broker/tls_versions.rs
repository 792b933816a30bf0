//! TLS versions, cipher suites and compression that the broker accepts.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, RsaKeySize};
use warren_testkit::pki::{Authority, Volume};
use warren_testkit::{Broker, DataDirectory, HANG};

/// Starts a broker whose certificate has this key, with further `lines` in the section `[tls]`.
fn start(key: &KeyPair, lines: &str) -> Result<(Volume, DataDirectory, Broker, SocketAddr)> {
    let server = Authority::new()?.sign_for(key, |_| ())?;
    let volume = Volume::new(&[("tls.crt", &server.certificate), ("tls.key", &server.key)])?;
    let [certificate, key] =
        ["tls.crt", "tls.key"].map(|name| volume.path(name).display().to_string());
    let config = format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n{lines}\n[accept]\nper_second = 100000"
    );
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &config)?;
    let address = broker.tls_address.context("the broker takes TLS")?;
    Ok((volume, directory, broker, address))
}

fn keys() -> Result<[KeyPair; 2]> {
    Ok([
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
        KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)?,
    ])
}

/// A ClientHello.
struct Hello<'a> {
    /// The version field. TLS 1.3 is an extension.
    version: u16,
    suites: &'a [u16],
    /// 0: none, 1: DEFLATE.
    compressions: &'a [u8],
    /// Offers only TLS 1.3.
    is_tls13: bool,
}

/// The server's answer to a ClientHello.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    /// The server accepts with this suite and compression.
    Hello {
        version: u16,
        suite: u16,
        compression: u8,
    },
    /// The server closed the connection, with or without an alert.
    Rejected,
}

impl Hello<'_> {
    fn bytes(&self) -> Vec<u8> {
        let mut extensions = Vec::new();
        let mut extension = |number: u16, value: &[u8]| {
            extensions.extend_from_slice(&number.to_be_bytes());
            extensions.extend_from_slice(&(value.len() as u16).to_be_bytes());
            extensions.extend_from_slice(value);
        };
        // Groups (X25519, P-256, P-384), point formats, signatures (ECDSA, RSA-PSS and RSA, SHA-2
        // and SHA-1).
        extension(10, &[0, 6, 0, 29, 0, 23, 0, 24]);
        extension(11, &[1, 0]);
        extension(13, &[0, 16, 4, 3, 5, 3, 8, 4, 8, 5, 4, 1, 5, 1, 2, 3, 2, 1]);
        if self.is_tls13 {
            extension(43, &[2, 3, 4]);
            // No key share. The server requests one in its HelloRetryRequest, which also names the
            // suite.
            extension(51, &[0, 0]);
        }
        let mut body = self.version.to_be_bytes().to_vec();
        body.extend_from_slice(&[7; 32]);
        body.push(0);
        body.extend_from_slice(&(2 * self.suites.len() as u16).to_be_bytes());
        body.extend(self.suites.iter().flat_map(|suite| suite.to_be_bytes()));
        body.push(self.compressions.len() as u8);
        body.extend_from_slice(self.compressions);
        // SSL 3.0 has no extensions.
        if self.version > 0x0300 {
            body.extend_from_slice(&(extensions.len() as u16).to_be_bytes());
            body.extend_from_slice(&extensions);
        }
        let mut message = vec![1, 0];
        message.extend_from_slice(&(body.len() as u16).to_be_bytes());
        message.extend_from_slice(&body);
        let mut record = vec![22];
        record.extend_from_slice(&self.version.min(0x0301).to_be_bytes());
        record.extend_from_slice(&(message.len() as u16).to_be_bytes());
        record.extend_from_slice(&message);
        record
    }

    fn send(&self, address: SocketAddr) -> Result<Answer> {
        answer(address, &self.bytes())
    }
}

/// Sends raw bytes and reads the answer.
fn answer(address: SocketAddr, bytes: &[u8]) -> Result<Answer> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(HANG))?;
    stream.write_all(bytes)?;
    let mut head = [0; 5];
    if stream.read_exact(&mut head).is_err() || head[0] != 22 {
        return Ok(Answer::Rejected);
    }
    let mut record = vec![0; usize::from(u16::from_be_bytes([head[3], head[4]]))];
    stream.read_exact(&mut record)?;
    ensure!(record.first() == Some(&2), "not a ServerHello: {record:?}");
    let session = usize::from(record[38]);
    let suite = u16::from_be_bytes([record[39 + session], record[40 + session]]);
    let is_tls13 = record[42 + session..]
        .windows(6)
        .any(|part| part == [0, 43, 0, 2, 3, 4]);
    let version = if is_tls13 {
        0x0304
    } else {
        u16::from_be_bytes([record[4], record[5]])
    };
    Ok(Answer::Hello {
        version,
        suite,
        compression: record[41 + session],
    })
}

/// All numbers of cipher suites in IANA's registry and the unassigned ones beside them: old suites,
/// elliptic curves, ChaCha20 and TLS 1.3.
fn suites() -> impl Iterator<Item = u16> {
    (0x0000..=0x00ff)
        .chain(0xc000..=0xc0ff)
        .chain(0xcca0..=0xccaf)
        .chain(0xd000..=0xd00f)
        .chain(0x1300..=0x1310)
}

/// Offers each suite alone and returns the accepted ones.
fn accepted_suites(address: SocketAddr, version: u16, is_tls13: bool) -> Result<BTreeSet<u16>> {
    let mut accepted_suites = BTreeSet::new();
    for suite in suites() {
        let hello = Hello {
            version,
            suites: &[suite],
            compressions: &[0],
            is_tls13,
        };
        if let Answer::Hello {
            suite: chosen,
            compression,
            version,
        } = hello.send(address)?
        {
            let expected = if is_tls13 { 0x0304 } else { 0x0303 };
            ensure!(
                (chosen, compression, version) == (suite, 0, expected),
                "{suite:04x} was answered by {chosen:04x}"
            );
            accepted_suites.insert(suite);
        }
    }
    Ok(accepted_suites)
}

#[test]
fn only_suites_with_ephemeral_keys_and_aead_are_accepted() -> Result<()> {
    // AES-GCM and ChaCha20-Poly1305. Before TLS 1.3 with ECDHE, signed by ECDSA and by RSA.
    let before = [[0xc02b, 0xc02c, 0xcca9], [0xc02f, 0xc030, 0xcca8]];
    for (key, before) in keys()?.iter().zip(before) {
        let (_files, _directory, _broker, address) = start(key, "")?;
        ensure!(accepted_suites(address, 0x0303, false)? == BTreeSet::from(before));
        ensure!(
            accepted_suites(address, 0x0303, true)? == BTreeSet::from([0x1301, 0x1302, 0x1303])
        );
    }
    Ok(())
}

#[test]
fn versions_before_tls_1_2_are_rejected() -> Result<()> {
    let all: Vec<u16> = suites().collect();
    for key in keys()? {
        let (_files, _directory, _broker, address) = start(&key, "")?;
        for version in [0x0002, 0x0300, 0x0301, 0x0302] {
            let hello = Hello {
                version,
                suites: &all,
                compressions: &[0],
                is_tls13: false,
            };
            ensure!(hello.send(address)? == Answer::Rejected, "{version:04x}");
        }
        // SSL 2 has a different frame format.
        let ssl2 = b"\x80\x2e\x01\x00\x02\x00\x15\x00\x00\x00\x10\x01\x00\x80\x02\x00\x80\x03\x00\x80\x04\x00\x80\x05\x00\x80\x06\x00\x40\x07\x00\xc0\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07";
        ensure!(answer(address, ssl2)? == Answer::Rejected, "SSL 2");
    }
    Ok(())
}

#[test]
fn tls_compression_is_rejected() -> Result<()> {
    let (_files, _directory, _broker, address) = start(&KeyPair::generate()?, "")?;
    for (compressions, expected) in [
        (
            &[1, 0][..],
            Answer::Hello {
                version: 0x0303,
                suite: 0xc02b,
                compression: 0,
            },
        ),
        (&[1], Answer::Rejected),
    ] {
        let hello = Hello {
            version: 0x0303,
            suites: &[0xc02b],
            compressions,
            is_tls13: false,
        };
        ensure!(hello.send(address)? == expected, "{compressions:?}");
    }
    Ok(())
}

#[test]
fn min_version_1_3_rejects_1_2() -> Result<()> {
    let (_files, _directory, _broker, address) =
        start(&KeyPair::generate()?, "min_version = '1.3'")?;
    ensure!(accepted_suites(address, 0x0303, false)?.is_empty());
    ensure!(accepted_suites(address, 0x0303, true)? == BTreeSet::from([0x1301, 0x1302, 0x1303]));
    Ok(())
}

#[test]
fn only_listed_cipher_suites_are_accepted() -> Result<()> {
    let lines = "cipher_suites = ['ECDHE-ECDSA-AES256-GCM-SHA384']";
    let (_files, _directory, _broker, address) = start(&KeyPair::generate()?, lines)?;
    ensure!(accepted_suites(address, 0x0303, false)? == BTreeSet::from([0xc02c]));
    ensure!(accepted_suites(address, 0x0303, true)?.is_empty());
    Ok(())
}
