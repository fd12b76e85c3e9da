//! A topic's `compression.type`: what a rewritten batch keeps, and what is refused.

use super::check::rules;
use super::*;
use crate::error_code::ErrorCode;

fn rewrite(
    bytes: &[u8],
    (codec, level): (Compression, i32),
    rules: &AppendRules,
) -> Result<(Vec<u8>, BatchSummary), ProduceFault> {
    let summary = check_produced(bytes, rules).unwrap();
    recompress(bytes, &summary, TargetCompression { codec, level }, rules)
}

fn standard(codec: Compression) -> (Compression, i32) {
    (codec, codec.default_level())
}

/// One record of `size` bytes of text with many repetitions at varying distances.
fn text_batch(compression: Compression, size: usize) -> Vec<u8> {
    let words = (0_u64..).map(|number| format!("sensor-{} ", number * number % 1_009));
    let value: Vec<u8> = words.flat_map(String::into_bytes).take(size).collect();
    let mut builder = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(&value), &[]).unwrap();
    builder.finish().unwrap()
}

#[test]
fn every_pair_of_codecs_keeps_records_producer_and_timestamps() {
    let plain = sample(Compression::None, 900);
    for source in Compression::ALL {
        let bytes = sample(source, 900);
        let before = check_produced(&bytes, &rules()).unwrap();
        for codec in Compression::ALL {
            let target = TargetCompression { codec, level: 1 };
            assert_eq!(target.applies_to(&before), codec != source);
            let (stored, summary) = rewrite(&bytes, standard(codec), &rules()).unwrap();
            assert_eq!(check_produced(&stored, &rules()), Ok(summary));
            assert_eq!(summary.compression, codec);
            let other_fields = BatchHeader {
                size_bytes: before.header.size_bytes,
                crc: before.header.crc,
                attributes: before.header.attributes,
                ..summary.header
            };
            assert_eq!(other_fields, before.header);
            let back = rewrite(&stored, standard(Compression::None), &rules());
            assert_eq!(back.unwrap().0, plain, "{source:?} to {codec:?}");
        }
    }
}

#[test]
fn a_higher_level_stores_fewer_bytes_and_every_level_decodes() {
    let bytes = text_batch(Compression::None, 200_000);
    let size = |codec, level| {
        let (stored, _) = rewrite(&bytes, (codec, level), &rules()).unwrap();
        let back = rewrite(&stored, standard(Compression::None), &rules());
        assert_eq!(back.unwrap().0, bytes, "{codec:?} {level}");
        stored.len()
    };
    assert!(size(Compression::Gzip, 9) < size(Compression::Gzip, 1));
    assert_eq!(size(Compression::Gzip, -1), size(Compression::Gzip, 6));
    // In Kafka the default level, 9, selects the fast compressor and every other one LZ4 HC.
    assert!(size(Compression::Lz4, 17) < size(Compression::Lz4, 9));
    assert!(size(Compression::Lz4, 17) < size(Compression::Lz4, 1));
    assert!(size(Compression::Zstd, 22) < size(Compression::Zstd, 1));
    assert!(size(Compression::Zstd, 1) < size(Compression::Zstd, -131_072));
}

#[test]
fn max_message_bytes_applies_to_the_rewritten_batch() {
    let bytes = text_batch(Compression::Zstd, 100_000);
    for codec in [Compression::None, Compression::Snappy, Compression::Lz4] {
        let within = |max_message_bytes| {
            let rules = AppendRules {
                max_message_bytes,
                ..rules()
            };
            rewrite(&bytes, standard(codec), &rules)
        };
        let size = within(1 << 20).unwrap().0.len();
        assert!(within(size).is_ok());
        let fault = within(size - 1).unwrap_err();
        assert_eq!(fault.error_code(), ErrorCode::MessageTooLarge, "{codec:?}");
    }
}

#[test]
fn a_batch_above_the_decompression_limit_is_too_large() {
    let mut rules = rules();
    rules.decompress_limits.output_bytes_max = 50_000;
    let bytes = text_batch(Compression::Gzip, 100_000);
    let fault = rewrite(&bytes, standard(Compression::Zstd), &rules).unwrap_err();
    assert_eq!(fault.error_code(), ErrorCode::MessageTooLarge);
}

#[test]
fn invalid_records_are_refused_and_not_wrapped_in_a_valid_frame() {
    let mut bytes = sample(Compression::Gzip, 3);
    bytes[field::RECORDS_COUNT].copy_from_slice(&2_i32.to_be_bytes());
    bytes[field::LAST_OFFSET_DELTA].copy_from_slice(&1_i32.to_be_bytes());
    patch::recompute_crc(&mut bytes).unwrap();
    let fault = rewrite(&bytes, standard(Compression::Lz4), &rules()).unwrap_err();
    assert_eq!(fault.error_code(), ErrorCode::InvalidRecord);
}

#[test]
fn timestamps_are_patched_into_the_rewritten_batch() {
    let mut bytes = sample(Compression::Gzip, 3);
    set_max_timestamp(&mut bytes, 1_700_000_000_005).unwrap();
    let (_, summary) = rewrite(&bytes, standard(Compression::Zstd), &rules()).unwrap();
    assert_eq!(summary.max_timestamp_correction, Some(1_700_000_000_020));

    let rules = AppendRules {
        timestamp_type: TimestampType::LogAppendTime,
        ..rules()
    };
    let (mut stored, summary) = rewrite(&bytes, standard(Compression::Zstd), &rules).unwrap();
    summary.patch_timestamps(&mut stored, 77).unwrap();
    read_all(&stored, |records| {
        let timestamps: Vec<i64> = records.iter().map(|record| record.timestamp).collect();
        assert_eq!(timestamps, [77; 3]);
    });
}
