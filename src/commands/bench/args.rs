//! Options of `bench`.

use std::{num::NonZeroU64, path::PathBuf, time::Duration};

use prkdb_documents::values;
use prkdb_types::Compression;

const EXAMPLES: &str = "\
Examples:
  prkdb bench limits --data-dir ./data
  prkdb bench put --clients 64 --with-limits
  prkdb bench get --unary --expect-rate 20000
  prkdb bench produce --bytes 2GiB --with-limits
  prkdb bench consume --rate 100000";

/// Arguments of `bench`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Measure the hardware limits of this machine, without a node
    Limits(LimitsArgs),
    /// Measure puts of keys
    Put(LoadArgs),
    /// Measure gets of keys
    Get(LoadArgs),
    /// Measure a mix of puts and gets
    Mixed(MixedArgs),
    /// Measure appending batches of events
    Produce(EventArgs),
    /// Measure reading events; with --rate, measure the latency from producer to consumer
    Consume(EventArgs),
    /// Server that the calls of `limits` are sent to
    #[command(hide = true)]
    Echo(EchoArgs),
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb bench limits\n  prkdb bench limits --data-dir /var/lib/prkdb -o json"
)]
pub(super) struct LimitsArgs {
    /// Directory on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data_dir: PathBuf,
    /// Duration of each measurement
    #[arg(long, value_name = "DUR", default_value = "1s", value_parser = values::duration)]
    pub duration: Duration,
    /// Run even if other programs, such as local nodes, are using the CPUs
    #[arg(long)]
    pub allow_busy: bool,
    /// Write the result as JSON to a file
    #[arg(long, value_name = "FILE")]
    pub result: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb bench put --clients 64 --duration 10s\n  prkdb bench get --clients 64 --with-limits -o json"
)]
pub(super) struct LoadArgs {
    /// Number of concurrent operations
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub clients: u32,
    /// Number of operations, instead of --duration
    #[arg(long, value_name = "N", conflicts_with = "duration")]
    pub count: Option<NonZeroU64>,
    /// Duration of the measurement
    #[arg(long, value_name = "DUR", default_value = "10s", value_parser = values::duration)]
    pub duration: Duration,
    /// Size of a key
    #[arg(long, value_name = "SIZE", default_value = "16", value_parser = values::size)]
    pub key_size: u64,
    /// Size of a value
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = values::size)]
    pub value_size: u64,
    /// Number of different keys
    #[arg(long, value_name = "N", default_value = "10000")]
    pub keyspace: NonZeroU64,
    /// Start this many operations per second on a fixed schedule; latency is measured from the scheduled start
    #[arg(long, value_name = "N/s", value_parser = values::rate)]
    pub rate: Option<NonZeroU64>,
    /// Duration of the warm-up, which is not measured
    #[arg(long, value_name = "DUR", default_value = "1s", value_parser = values::duration)]
    pub warmup: Duration,
    /// Run even if other programs, such as local nodes, are using the CPUs
    #[arg(long)]
    pub allow_busy: bool,
    /// Send each operation as a separate gRPC call instead of over a shared stream
    #[arg(long)]
    pub unary: bool,
    /// Measure the limits of the machine in the same run, and print ratios
    #[arg(long)]
    pub with_limits: bool,
    /// Directory on the disk to measure with --with-limits
    #[arg(long, value_name = "DIR", default_value = ".", requires = "with_limits")]
    pub data_dir: PathBuf,
    /// Exit with code 1 if the 99th percentile of the latency exceeds this duration
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub expect_p99: Option<Duration>,
    /// Exit with code 1 if the throughput is below this rate
    #[arg(long, value_name = "N/s", value_parser = values::rate)]
    pub expect_rate: Option<NonZeroU64>,
    /// Write the result as JSON to a file
    #[arg(long, value_name = "FILE")]
    pub result: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb bench mixed --clients 64 --reads 95 --allow-busy\n  prkdb bench mixed --clients 64 --with-limits -o json"
)]
pub(super) struct MixedArgs {
    /// Percentage of the operations that are gets
    #[arg(long, value_name = "PERCENT", default_value_t = 50,
        value_parser = clap::value_parser!(u8).range(0..=100))]
    pub reads: u8,
    #[command(flatten)]
    pub load: LoadArgs,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb bench produce --bytes 256MiB --partitions 3\n  prkdb bench produce --rate 100000 --duration 5s -o json\n  prkdb bench consume --bytes 256MiB --with-limits\n  prkdb bench consume --bytes 256MiB --group\n  prkdb bench consume --rate 100000 --duration 5s"
)]
pub(super) struct EventArgs {
    /// Number of concurrent producers or consumers
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub clients: u32,
    /// Number of partitions of the collection
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub partitions: u32,
    /// Bytes of keys and values to transfer, instead of --duration; consume first produces them [default of consume: 2GiB]
    #[arg(long, value_name = "SIZE", conflicts_with = "rate", value_parser = values::size)]
    pub bytes: Option<u64>,
    /// Duration of the measurement
    #[arg(long, value_name = "DUR", default_value = "10s", value_parser = values::duration)]
    pub duration: Duration,
    /// Size of a key; 0 = none
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = values::size)]
    pub key_size: u64,
    /// Size of a value
    #[arg(long, value_name = "SIZE", default_value = "100", value_parser = values::size)]
    pub value_size: u64,
    /// Maximum number of records in a batch
    #[arg(long, value_name = "N", default_value_t = 10_000,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub batch_size: u32,
    /// Maximum size of a batch in bytes
    #[arg(long, value_name = "SIZE", default_value = "2MiB", value_parser = values::size)]
    pub batch_bytes: u64,
    /// Maximum unacknowledged batches per producer
    #[arg(long, value_name = "N", default_value_t = 8,
        value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub in_flight: u16,
    /// Read as members of a consumer group, with commits
    #[arg(long, conflicts_with = "rate")]
    pub group: bool,
    /// Compression format of the batches
    #[arg(long, value_name = "CODEC", value_enum, default_value = "none")]
    pub compression: CompressionArg,
    /// Send this many records per second, in whole batches on a fixed schedule; latency is measured from the scheduled
    /// time
    #[arg(long, value_name = "N/s", value_parser = values::rate)]
    pub rate: Option<NonZeroU64>,
    /// Duration of the warm-up, which is not measured
    #[arg(long, value_name = "DUR", default_value = "1s", value_parser = values::duration)]
    pub warmup: Duration,
    /// Run even if other programs, such as local nodes, are using the CPUs
    #[arg(long)]
    pub allow_busy: bool,
    /// Measure the limits of the machine in the same run, and print ratios
    #[arg(long)]
    pub with_limits: bool,
    /// Directory on the disk to measure with --with-limits
    #[arg(long, value_name = "DIR", default_value = ".", requires = "with_limits")]
    pub data_dir: PathBuf,
    /// Exit with code 1 if the 99th percentile of the latency exceeds this duration
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub expect_p99: Option<Duration>,
    /// Exit with code 1 if the throughput is below this rate
    #[arg(long, value_name = "N/s", value_parser = values::rate)]
    pub expect_rate: Option<NonZeroU64>,
    /// Write the result as JSON to a file
    #[arg(long, value_name = "FILE")]
    pub result: Option<PathBuf>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct EchoArgs {}

/// `--compression`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum CompressionArg {
    /// No compression.
    None,
    /// LZ4 frames.
    Lz4,
    /// Zstandard.
    Zstd,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
}

impl From<CompressionArg> for Compression {
    fn from(arg: CompressionArg) -> Self {
        match arg {
            CompressionArg::None => Self::None,
            CompressionArg::Lz4 => Self::Lz4,
            CompressionArg::Zstd => Self::Zstd,
            CompressionArg::Gzip => Self::Gzip,
            CompressionArg::Snappy => Self::Snappy,
        }
    }
}
