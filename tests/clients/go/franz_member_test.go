package clients

import (
	"context"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// TestFranzGroupMember is a member of the KIP-848 group GROUP that prints what it reads, until its
// input ends. tests/system/cluster/test_consumer_protocol_clients.py runs it.
func TestFranzGroupMember(t *testing.T) {
	group := os.Getenv("GROUP")
	if os.Getenv("PATTERN") == "" {
		t.Skip("needs GROUP and PATTERN")
	}
	client := franz(t, kgo.ConsumerGroup(group), kgo.ConsumeTopics(os.Getenv("PATTERN")),
		kgo.ConsumeRegex(), kgo.ServerSideBalancer(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			fmt.Println("read", string(record.Value))
		})
		// A failed commit is repeated after the next poll.
		_ = client.CommitUncommittedOffsets(ctx)
	}
	must(t, client.CommitUncommittedOffsets(within(t)))
}
