// Consumers that follow the producers: one for each Kafka partition, or for each MQTT publisher.
package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"slices"
	"sync/atomic"
	"time"
)

// The records that all consumers have received.
var consumed atomic.Int64

func startConsumers(addresses []string, deadline time.Time) error {
	if *consumers == "" {
		return nil
	}
	count, open := *producers, subscribe
	if *protocol != "mqtt" {
		count, open = len(addresses), follow
	}
	for index := range count {
		c, err := dial(*producers+index, addresses, deadline)
		if err != nil {
			return err
		}
		receive, err := open(c)
		if err != nil {
			return err
		}
		go func() {
			for {
				if err := receive(); err != nil {
					log.Fatalf("consumer %d: %v", index, err)
				}
			}
		}()
	}
	return nil
}

// readPayload replaces the connection's payload by the next bytes.
func (c *connection) readPayload(size int) error {
	c.payload = slices.Grow(c.payload[:0], size)[:size]
	_, err := io.ReadFull(c.reader, c.payload)
	return err
}

// subscribe returns a function that receives and acknowledges one message.
func subscribe(c *connection) (func() error, error) {
	if _, err := connectMQTT(c); err != nil {
		return nil, err
	}
	filter := fmt.Sprintf("%s/%d", *topic, c.index-*producers)
	if *consumers == "shared" {
		filter = fmt.Sprintf("$share/load/%s/#", *topic)
	}
	m := mqttClient{connection: c, body: append(appendString([]byte{0, 1}, filter), 1)}
	if err := m.exchange(0x82, [4]byte{0x90, 3, 0, 1}); err != nil {
		return nil, err
	}
	if code, err := c.reader.ReadByte(); code != 1 {
		return nil, fmt.Errorf("SUBACK with code %d: %v", code, err)
	}
	return func() error {
		if header, err := c.reader.ReadByte(); header&^1 != 0x32 {
			return fmt.Errorf("MQTT packet %x: %v", header, err)
		}
		size, err := binary.ReadUvarint(c.reader)
		if err != nil {
			return err
		}
		if err := c.readPayload(int(size)); err != nil {
			return err
		}
		consumed.Add(1)
		id := c.payload[2+big.Uint16(c.payload):]
		_, err = c.Write([]byte{0x40, 2, id[0], id[1]})
		return err
	}, nil
}

// follow returns a function that sends Fetch v4 and counts the records of its response.
func follow(c *connection) (func() error, error) {
	const fetchBytes = 1 << 20
	head := appendString([]byte{0, 0, 0, 0, 0, 1, 0, 4, 0, 0, 0, 1}, "load")
	// The replica, the longest wait in ms, the least and the most bytes.
	for _, field := range []uint32{0xffffffff, 500, 1, fetchBytes} {
		head = big.AppendUint32(head, field)
	}
	head = appendString(big.AppendUint32(append(head, 0), 1), *topic)
	head = big.AppendUint32(big.AppendUint32(head, 1), uint32(c.partition))
	big.PutUint32(head, uint32(len(head)+12-4))
	var offset uint64
	return func() error {
		if _, err := c.Write(big.AppendUint32(big.AppendUint64(head, offset), fetchBytes)); err != nil {
			return err
		}
		if err := c.readPayload(4); err != nil {
			return err
		}
		if err := c.readPayload(int(big.Uint32(c.payload))); err != nil {
			return err
		}
		// After the error code: two offsets, no aborted transactions, and the size of the batches.
		partition := c.payload[22+len(*topic):]
		if code := big.Uint16(partition); code != 0 {
			return fmt.Errorf("Kafka error code %d", code)
		}
		const lengthAt, countAt = 8, 57
		for rest := partition[26:]; len(rest) > 0; rest = rest[12+big.Uint32(rest[lengthAt:]):] {
			count := big.Uint32(rest[countAt:])
			offset = big.Uint64(rest) + uint64(count)
			consumed.Add(int64(count))
		}
		return nil
	}, nil
}
