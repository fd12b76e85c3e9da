//! The parts of a broker that connect to other systems, by the files that each of them needs.
//!
//! Invariant         a file that cannot be used stops only its own part, and never the start.

use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::BridgeConfig;
use crate::registry::RemoteRegistry;
use crate::security::{BridgeSecurity, Security};
use crate::site::MIRROR;
use crate::tier::TierConfig;
use crate::tls::file_set::FileSet;
use crate::{Config, ConfigError, Position};

/// A part whose files are needed together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Uplink {
    /// The connections of a mirror, its downlink and its fleet record.
    Mirror(Box<MirrorConfig>),
    /// The bearer token that another program writes for a mirror.
    Token(Box<MirrorConfig>),
    /// The central schema registry of a mirror.
    Registry(Box<MirrorConfig>),
    /// An MQTT bridge.
    Bridge(Box<BridgeConfig>),
    /// The bucket of tiered storage.
    Bucket(Box<TierConfig>),
}

impl Uplink {
    /// Those of a configuration.
    pub fn all(config: &Config) -> Vec<Self> {
        let mut all = Vec::new();
        for mirror in &config.mirrors {
            let boxed = || Box::new(mirror.clone());
            all.push(Self::Mirror(boxed()));
            all.extend(
                mirror
                    .oauth
                    .token_file
                    .as_ref()
                    .map(|_| Self::Token(boxed())),
            );
            all.extend(mirror.schemas.options().map(|_| Self::Registry(boxed())));
        }
        all.extend(
            config
                .mqtt_bridges
                .iter()
                .map(|one| Self::Bridge(one.clone().into())),
        );
        all.extend(
            config
                .tier
                .is_configured()
                .then(|| Self::Bucket(config.tier.clone().into())),
        );
        all
    }

    /// Checks all files but tokens, which may be missing until their program has run.
    ///
    /// # Errors
    /// The first error of [`Self::check`].
    pub fn check_all(config: &Config) -> Result<(), ConfigError> {
        let all = Self::all(config).into_iter();
        all.filter(|one| !matches!(one, Self::Token(_)))
            .try_for_each(|one| one.check())
    }

    /// Reads its files.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn check(&self) -> Result<(), ConfigError> {
        let (mirror, result) = match self {
            Self::Mirror(mirror) => (mirror, Security::load(mirror).map(drop)),
            Self::Token(mirror) => (mirror, mirror.oauth.read_token().map(drop)),
            Self::Registry(mirror) => (mirror, RemoteRegistry::load(mirror).map(drop)),
            Self::Bridge(bridge) => return BridgeSecurity::load(bridge).map(drop),
            Self::Bucket(tier) => {
                let refused = |message: String| Position::key("tier").error_with_message(message);
                return tier.check_files().map_err(refused);
            }
        };
        result.map_err(|error| error.in_table(MIRROR, &mirror.name))
    }

    /// Its files. Those that a registry shares with its mirror are listed for the mirror.
    pub fn files(&self) -> FileSet {
        match self {
            Self::Mirror(mirror) => FileSet::of_client(
                format!("mirror {}", mirror.name),
                &mirror.tls_files,
                &[
                    ("sasl.password.file", &mirror.sasl_password_file),
                    (
                        "sasl.oauthbearer.ssl.ca.location",
                        &mirror.oauth.tls_files.authorities,
                    ),
                    (
                        "sasl.oauthbearer.ssl.certificate.location",
                        &mirror.oauth.tls_files.certificate,
                    ),
                    (
                        "sasl.oauthbearer.ssl.key.location",
                        &mirror.oauth.tls_files.key,
                    ),
                    (
                        "sasl.oauthbearer.client.secret.file",
                        &mirror.oauth.secret_file,
                    ),
                    ("proxy.password.file", &mirror.proxy.password_file),
                ],
            ),
            Self::Token(mirror) => FileSet::new(
                format!("login of mirror {}", mirror.name),
                &[("sasl.oauthbearer.token.file", &mirror.oauth.token_file)],
            ),
            Self::Registry(mirror) => FileSet::new(
                format!("schema translation of mirror {}", mirror.name),
                &[
                    (
                        "schemas.ssl.ca.location",
                        &mirror.schemas.tls_files.authorities,
                    ),
                    (
                        "schemas.ssl.certificate.location",
                        &mirror.schemas.tls_files.certificate,
                    ),
                    ("schemas.ssl.key.location", &mirror.schemas.tls_files.key),
                    ("schemas.password.file", &mirror.schemas.password_file),
                ],
            ),
            Self::Bridge(bridge) => FileSet::of_client(
                format!("bridge {}", bridge.name),
                &bridge.tls_files,
                &[
                    ("password.file", &bridge.password_file),
                    ("proxy.password.file", &bridge.proxy.password_file),
                ],
            ),
            Self::Bucket(tier) => FileSet::of_client(
                "tiered storage".to_owned(),
                &tier.tls_files,
                &[
                    ("credentials.file", &tier.credentials_file),
                    ("proxy.password.file", &tier.proxy.password_file),
                ],
            ),
        }
    }

    /// Whether it keeps what it has read. The others read their files for each use.
    pub const fn keeps_contents(&self) -> bool {
        matches!(self, Self::Mirror(_) | Self::Bridge(_))
    }
}
