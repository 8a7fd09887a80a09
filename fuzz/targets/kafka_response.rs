#![no_main]
prkdb_fuzz::target!("kafka_response");
