//! ListOffsets and Fetch, for any number of partitions.

use kafka_lite::api::fetch::{FetchRequest, FetchResponse};
use kafka_lite::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use kafka_lite::error_code::ErrorCode;

use super::Centre;

impl Centre {
    pub(super) fn list_offsets(
        &mut self,
        request: &ListOffsetsRequest<'_>,
    ) -> ListOffsetsResponse<'static> {
        let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
            name: topic.name.to_string().into(),
            partitions: (topic.partitions.iter())
                .map(|wanted| self.list_offset(&topic.name, wanted))
                .collect(),
        });
        ListOffsetsResponse {
            topics: topics.collect(),
            ..ListOffsetsResponse::default()
        }
    }

    fn list_offset(
        &mut self,
        topic: &str,
        wanted: &ListOffsetsPartition,
    ) -> ListOffsetsPartitionResponse {
        let index = wanted.partition_index;
        let is_there = self.has_partition(topic, index);
        let offset = match wanted.timestamp {
            -1 if let Some(end) = self.view.as_ref().and_then(|view| view.end_offset) => end,
            -1 if is_there => self.partition(topic, index).high_watermark,
            -2 if is_there => self.partition(topic, index).start_offset,
            _ => 0,
        };
        let error_code = match is_there {
            true => self.refuse_read(index, wanted.current_leader_epoch),
            false => Some(ErrorCode::UnknownTopicOrPartition),
        };
        ListOffsetsPartitionResponse {
            partition_index: index,
            offset: Some(offset),
            error_code: error_code.unwrap_or(ErrorCode::None),
            ..ListOffsetsPartitionResponse::default()
        }
    }

    /// Only the first partition with records may exceed its bytes (KIP-74).
    pub(super) fn fetch_all(&mut self, request: &FetchRequest<'_>) -> FetchResponse<'static> {
        self.fetch_requests += 1;
        let (mut all, mut has_records) = (FetchResponse::default(), false);
        for topic in &request.topics {
            let name = self.name_of(&topic.topic, topic.topic_id);
            for wanted in &topic.partitions {
                let mut response =
                    self.fetch(&name, topic.topic_id, wanted.partition, wanted.fetch_offset);
                let records = &mut response.responses[0].partitions[0].records;
                let bytes = records.as_ref().map_or(0, |records| records.byte_count());
                let bytes_max = usize::try_from(wanted.partition_max_bytes).expect("positive");
                records.take_if(|_| has_records && bytes > bytes_max);
                has_records |= bytes > 0;
                self.alter_fetched(request, &mut response);
                if let Some(code) = self.refuse_read(wanted.partition, wanted.current_leader_epoch)
                {
                    let partition = &mut response.responses[0].partitions[0];
                    (partition.error_code, partition.records) = (code, None);
                }
                all.throttle_time_ms = all.throttle_time_ms.max(response.throttle_time_ms);
                all.responses.append(&mut response.responses);
            }
        }
        all
    }
}
