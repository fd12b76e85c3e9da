package clients

import (
	"os"
	"strconv"
)

// replicas is the replication factor of the topics that the helpers create; more than one when
// the suite runs against a cluster.
func replicas() int16 {
	count, err := strconv.ParseInt(os.Getenv("REPLICAS"), 10, 16)
	if err != nil {
		return 1
	}
	return int16(count)
}
