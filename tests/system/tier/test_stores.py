"""How stores differ: listings, regions, and the files with their credentials."""

from support import Broker, garage, tiered, wait_until
from support.s3 import ACCESS_KEY, SECRET


def test_garage_names_a_wrong_region_and_then_keeps_the_history(tmp_path, garage_store):
    store, credentials = garage_store, tmp_path / "credentials"
    credentials.touch(0o600)
    credentials.write_text(garage.CREDENTIALS)
    settings = {
        "tier.endpoint": f"http://127.0.0.1:{store.port}",
        "tier.bucket": "history",
        "tier.region": "eu-west-1",
        "tier.credentials.file": str(credentials),
        "tier.upload.interval": "1s",
        "log.retention.check.interval.ms": 200,
    }
    with Broker(tmp_path / "gateway", settings) as broker:
        tiered.wait_for_status(broker, '"eu-west-1" is wrong: the store expects "garage"')
        broker.stop()
        broker.settings["tier.region"] = garage.REGION
        broker.start()
        tiered.create(broker, "t")
        tiered.fill(broker, "t", range(1000))
        tiered.wait_until_evicted(broker, "t")
        tiered.assert_whole(broker, "t", 1000)


def test_listings_with_empty_pages_and_credentials_with_quotes(tmp_path, bucket):
    bucket.empty_pages = 3
    bucket.credentials_file.write_text(
        f'[default]\r\naws_access_key_id = "{ACCESS_KEY}"\r\n'
        f"aws_secret_access_key = {SECRET}  # renewed in May\r\n",
        encoding="utf-16",
    )
    with Broker(tmp_path / "gateway", bucket.settings) as broker:
        tiered.create(broker, "t")
        for first in (0, 500):
            tiered.fill(broker, "t", range(first, first + 500))
            tiered.wait_until_evicted(broker, "t")
            broker.kill()
            broker.start()
        tiered.assert_whole(broker, "t", 1000)
        broker.cli("topic", "delete", "t")
        wait_until(lambda: not bucket.log_keys(), "the deletion")
