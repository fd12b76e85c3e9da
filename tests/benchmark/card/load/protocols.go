// The least of Kafka, MQTT, HTTP and NATS that stores a record and reads its acknowledgement.
package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"time"
)

var (
	big        = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func appendString(to []byte, text string) []byte {
	return append(big.AppendUint16(to, uint16(len(text))), text...)
}

// A kafkaClient sends Produce v7 with acks=all and no producer id.
type kafkaClient struct {
	*connection
	record   []byte
	response []byte
}

func (c *kafkaClient) appendRecord(to []byte, offsetDelta int) []byte {
	record := append(c.record[:0], 0, 0) // attributes, timestamp delta
	record = binary.AppendVarint(record, int64(offsetDelta))
	if *keys > 0 {
		record = big.AppendUint32(binary.AppendVarint(record, 4), uint32(rand.IntN(*keys)))
	} else {
		record = binary.AppendVarint(record, -1)
	}
	payload := c.nextPayload()
	record = append(binary.AppendVarint(record, int64(len(payload))), payload...)
	c.record = append(record, 0) // headers
	return append(binary.AppendVarint(to, int64(len(c.record))), c.record...)
}

func (c *kafkaClient) appendBatch(to []byte) []byte {
	// The base offset, the length, the leader epoch, the magic byte and the CRC.
	const lengthAt, epochAt, crcAt, attributesAt = 8, 12, 17, 21
	start, now := len(to), uint64(time.Now().UnixMilli())
	to = append(to, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0)
	to = big.AppendUint32(big.AppendUint16(to, 0), uint32(*batch-1))
	to = big.AppendUint64(big.AppendUint64(to, now), now)
	to = append(to, bytes.Repeat([]byte{0xff}, 14)...) // producer id, epoch and sequence
	to = big.AppendUint32(to, uint32(*batch))
	for offsetDelta := range *batch {
		to = c.appendRecord(to, offsetDelta)
	}
	encoded := to[start:]
	big.PutUint32(encoded[lengthAt:], uint32(len(encoded)-epochAt))
	big.PutUint32(encoded[crcAt:], crc32.Checksum(encoded[attributesAt:], castagnoli))
	return to
}

func (c *kafkaClient) encodeRequest() {
	// The size, the API key, the version and the correlation id.
	request := append(c.request[:0], 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1)
	request = appendString(request, "load")
	request = append(request, 0xff, 0xff, 0xff, 0xff) // no transactional id, acks=all
	request = big.AppendUint32(request, uint32(patience.Milliseconds()))
	request = appendString(big.AppendUint32(request, 1), *topic)
	request = big.AppendUint32(big.AppendUint32(request, 1), uint32(c.partition))
	sizeAt := len(request)
	c.request = c.appendBatch(big.AppendUint32(request, 0))
	big.PutUint32(c.request[sizeAt:], uint32(len(c.request)-sizeAt-4))
	big.PutUint32(c.request, uint32(len(c.request)-4))
}

func (c *kafkaClient) produce() error {
	// A bulk producer repeats its batch, so that the generator is not the bottleneck.
	if *batch == 1 || c.request == nil {
		c.encodeRequest()
	}
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	// Before the error code: size, correlation id, topic count, name, partition count and index.
	// After it: base offset, append time, log start offset and throttle time.
	codeAt := 22 + len(*topic)
	if c.response == nil {
		c.response = make([]byte, codeAt+30)
	}
	if _, err := io.ReadFull(c.reader, c.response); err != nil {
		return err
	}
	if int(big.Uint32(c.response)) != len(c.response)-4 {
		return fmt.Errorf("unexpected response %x", c.response)
	}
	if code := int16(big.Uint16(c.response[codeAt:])); code != 0 {
		return fmt.Errorf("partition %d: Kafka error code %d", c.partition, code)
	}
	return nil
}

// An mqttClient publishes with MQTT 3.1.1 and QoS 1, to a topic of its own.
type mqttClient struct {
	*connection
	topic    string
	packetID uint16
	body     []byte
}

func connectMQTT(c *connection) (client, error) {
	m := &mqttClient{connection: c, topic: fmt.Sprintf("%s/%d", *topic, c.index)}
	m.body = append(appendString(nil, "MQTT"), 4, 2, 0, 0) // clean session, no keep-alive
	if *qos2 {
		m.body[7] = 0
	}
	m.body = appendString(m.body, fmt.Sprintf("%d-%d", os.Getpid(), c.index))
	return m, m.exchange(0x10, [4]byte{0x20, 2, 0, 0})
}

func (c *mqttClient) exchange(header byte, expected [4]byte) error {
	c.request = binary.AppendUvarint(append(c.request[:0], header), uint64(len(c.body)))
	c.request = append(c.request, c.body...)
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	var response [4]byte
	if _, err := io.ReadFull(c.reader, response[:]); err != nil {
		return err
	}
	if response != expected {
		return fmt.Errorf("MQTT packet %x instead of %x", response, expected)
	}
	return nil
}

func (c *mqttClient) produce() error {
	c.packetID = c.packetID%0xffff + 1
	c.body = big.AppendUint16(appendString(c.body[:0], c.topic), c.packetID)
	c.body = append(c.body, c.nextPayload()...)
	header := byte(0x32)
	if *retain {
		header |= 1
	}
	high, low := byte(c.packetID>>8), byte(c.packetID)
	if !*qos2 {
		return c.exchange(header, [4]byte{0x40, 2, high, low})
	}
	if err := c.exchange(header+2, [4]byte{0x50, 2, high, low}); err != nil {
		return err
	}
	c.body = append(c.body[:0], high, low)
	return c.exchange(0x62, [4]byte{0x70, 2, high, low})
}

// An httpClient posts one record at a time, with a key of its own, and keeps its connection.
type httpClient struct {
	*connection
	head    []byte
	counter int64
}

func (c *httpClient) produce() error {
	payload := c.nextPayload()
	if c.head == nil {
		const format = "POST /topics/%s?key=%[1]s/%d HTTP/1.1\r\nHost: gateway\r\n"
		c.head = fmt.Appendf(nil, format, *topic, c.index)
		if *protocol == "http-idempotent" {
			c.head = fmt.Appendf(c.head, "Idempotency-Key: %d-%d:", os.Getpid(), c.index)
		}
	}
	c.request = append(c.request[:0], c.head...)
	if *protocol == "http-idempotent" {
		c.counter++
		c.request = append(strconv.AppendInt(c.request, c.counter, 10), "\r\n"...)
	}
	c.request = strconv.AppendInt(append(c.request, "Content-Length: "...), int64(len(payload)), 10)
	c.request = append(append(c.request, "\r\n\r\n"...), payload...)
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	line, err := c.reader.ReadSlice('\n')
	if err == nil && !bytes.HasPrefix(line, []byte("HTTP/1.1 200")) {
		return fmt.Errorf("HTTP: %s", line)
	}
	// The body is one line of JSON.
	for err == nil && line[0] != '{' {
		line, err = c.reader.ReadSlice('\n')
	}
	return err
}

// A natsClient publishes to JetStream, where each partition is a stream.
type natsClient struct {
	*connection
	stream string
	inbox  string
}

func connectNATS(c *connection) (client, error) {
	n := &natsClient{connection: c, stream: fmt.Sprintf("%s-%d", *topic, c.partition),
		inbox: fmt.Sprintf("_INBOX.%d.%d", os.Getpid(), c.index)}
	if _, err := fmt.Fprintf(c, "CONNECT {\"verbose\":false}\r\nSUB %s 1\r\n", n.inbox); err != nil {
		return nil, err
	}
	if c.index != c.partition {
		return n, nil
	}
	// Creating a stream again with the same configuration succeeds.
	config := fmt.Appendf(nil, `{"name":%q,"storage":"file"}`, n.stream)
	return n, n.exchange("$JS.API.STREAM.CREATE."+n.stream, config)
}

func (c *natsClient) exchange(subject string, payload []byte) error {
	const format = "PUB %s %s %d\r\n%s\r\n"
	c.request = fmt.Appendf(c.request[:0], format, subject, c.inbox, len(payload), payload)
	_, err := c.Write(c.request)
	for err == nil {
		var line []byte
		line, err = c.reader.ReadBytes('\n')
		switch {
		case bytes.HasPrefix(line, []byte("PING")):
			_, err = io.WriteString(c, "PONG\r\n")
		case bytes.HasPrefix(line, []byte("-ERR")), bytes.Contains(line, []byte(`"error"`)):
			return fmt.Errorf("NATS: %s", line)
		case bytes.HasPrefix(line, []byte("{")): // the body of a MSG
			return err
		}
	}
	return err
}

func (c *natsClient) produce() error {
	return c.exchange(c.stream, c.nextPayload())
}
