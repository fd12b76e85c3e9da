// The load generator of the card and HTTP benchmarks: connections with one request in flight each.
//
// It encodes requests itself, because 2,000 instances of a client library would use more CPU than
// the broker. It prints one JSON object. Any refused record ends it with exit code 1.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

// How long after the end of the load a response may still arrive.
const patience = 90 * time.Second

var (
	protocol  = flag.String("protocol", "kafka", "kafka, mqtt, nats, http or http-idempotent")
	leaders   = flag.String("leaders", "", "the address for each partition, separated by commas")
	topic     = flag.String("topic", "events", "the topic")
	producers = flag.Int("producers", 1, "connections")
	size      = flag.Int("size", 200, "bytes of a payload")
	batch     = flag.Int("batch", 1, "records in a Kafka request")
	keys      = flag.Int("keys", 0, "distinct Kafka keys in a partition; 0 sends no key")
	qos2      = flag.Bool("qos2", false, "MQTT with QoS 2 and persistent sessions")
	retain    = flag.Bool("retain", false, "retained MQTT messages")
	consumers = flag.String("consumers", "", "own, or shared for one MQTT group")
	telemetry = flag.Bool("json", false, "JSON telemetry instead of random bytes")
	rate      = flag.Float64("rate", 0, "requests per second in all; 0 sends after each response")
	requests  = flag.Int("requests", math.MaxInt, "requests after which a connection stops")
	warmUp    = flag.Float64("warm-up", 0, "seconds of load before the measurement")
	seconds   = flag.Float64("seconds", 1, "seconds of measurement")
	window    = flag.Bool("print-window", false, "print a line at the start and the end of that time")
)

// A client sends one request and waits for its acknowledgement.
type client interface {
	produce() error
}

// A connection is what the clients of all protocols share.
type connection struct {
	net.Conn
	reader    *bufio.Reader
	index     int
	partition int
	random    *rand.ChaCha8
	payload   []byte
	request   []byte
}

// nextPayload is valid until the next call.
func (c *connection) nextPayload() []byte {
	if !*telemetry {
		c.payload = slices.Grow(c.payload[:0], *size)[:*size]
		c.random.Read(c.payload)
		return c.payload
	}
	c.payload = fmt.Appendf(c.payload[:0],
		`{"device":"sensor-%05d","site":"plant-%02d","time":%d,"temperature":%d.%02d,`+
			`"humidity":%d.%d,"pressure":%d,"battery":%d,"rssi":-%d,"status":"ok","trace":"%016x"}`,
		c.index, c.partition, time.Now().UnixMilli(), 15+rand.IntN(15), rand.IntN(100),
		30+rand.IntN(40), rand.IntN(10), 98000+rand.IntN(5000), 10+rand.IntN(90),
		40+rand.IntN(50), rand.Uint64())
	for len(c.payload) < *size {
		c.payload = append(c.payload, ' ')
	}
	return c.payload
}

func dial(index int, addresses []string, deadline time.Time) (*connection, error) {
	partition := index % len(addresses)
	socket, err := net.Dial("tcp", addresses[partition])
	if err != nil {
		return nil, err
	}
	if err := socket.SetDeadline(deadline); err != nil {
		return nil, err
	}
	var seed [32]byte
	copy(seed[:], fmt.Sprint(rand.Uint64()))
	return &connection{Conn: socket, reader: bufio.NewReaderSize(socket, 1024), index: index,
		partition: partition, random: rand.NewChaCha8(seed)}, nil
}

func connect(index int, addresses []string, deadline time.Time) (client, error) {
	c, err := dial(index, addresses, deadline)
	if err != nil {
		return nil, err
	}
	switch *protocol {
	case "kafka":
		return &kafkaClient{connection: c}, nil
	case "mqtt":
		return connectMQTT(c)
	case "http", "http-idempotent":
		return &httpClient{connection: c}, nil
	case "nats":
		return connectNATS(c)
	}
	return nil, fmt.Errorf("unknown protocol %q", *protocol)
}

// A tally is what one connection has seen.
type tally struct {
	acknowledged         int
	acknowledgedInWindow int
	// Of the requests that were due in the window, from that time to the acknowledgement.
	latencies []time.Duration
}

func (t *tally) run(c client, start, from, until time.Time) error {
	due, period := start, time.Duration(0)
	if *rate > 0 {
		period = duration(float64(*producers) / *rate)
		due = start.Add(rand.N(period))
	}
	for due.Before(until) && t.acknowledged < *requests {
		time.Sleep(time.Until(due))
		if err := c.produce(); err != nil {
			return err
		}
		now := time.Now()
		t.acknowledged++
		if now.After(from) && now.Before(until) {
			t.acknowledgedInWindow++
		}
		if !due.Before(from) {
			t.latencies = append(t.latencies, now.Sub(due))
		}
		if due = due.Add(period); period == 0 {
			due = now
		}
	}
	return nil
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

func summarize(tallies []tally) map[string]float64 {
	figures := map[string]float64{}
	var latencies []time.Duration
	for _, t := range tallies {
		figures["records"] += float64(t.acknowledged * *batch)
		figures["rate"] += float64(t.acknowledgedInWindow**batch) / *seconds
		latencies = append(latencies, t.latencies...)
	}
	figures["samples"] = float64(len(latencies))
	slices.Sort(latencies)
	for name, share := range map[string]float64{"p50": 0.5, "p99": 0.99, "p99.9": 0.999} {
		if rank := int(math.Ceil(share * float64(len(latencies)))); rank > 0 {
			figures[name] = latencies[rank-1].Seconds() * 1000
		}
	}
	return figures
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	// The other cores are the broker's.
	runtime.GOMAXPROCS(1)
	addresses := strings.Split(*leaders, ",")
	deadline := time.Now().Add(duration(*warmUp+*seconds) + patience)
	clients := make([]client, *producers)
	for index := range clients {
		var err error
		if clients[index], err = connect(index, addresses, deadline); err != nil {
			log.Fatalf("producer %d cannot connect: %v", index, err)
		}
	}
	if err := startConsumers(addresses, deadline); err != nil {
		log.Fatalf("a consumer cannot connect: %v", err)
	}
	start := time.Now()
	from := start.Add(duration(*warmUp))
	until := from.Add(duration(*seconds))
	tallies := make([]tally, *producers)
	var running sync.WaitGroup
	for index, c := range clients {
		running.Go(func() {
			if err := tallies[index].run(c, start, from, until); err != nil {
				log.Fatalf("producer %d: %v", index, err)
			}
		})
	}
	if *window {
		time.Sleep(time.Until(from))
		fmt.Println("start")
		time.Sleep(time.Until(until))
		fmt.Println("end")
	}
	running.Wait()
	elapsed := time.Since(start)
	figures := summarize(tallies)
	if *consumers != "" {
		figures["consumed"] = float64(consumed.Load())
	}
	figures["elapsed"] = elapsed.Seconds()
	if err := json.NewEncoder(os.Stdout).Encode(figures); err != nil {
		log.Fatal(err)
	}
}
