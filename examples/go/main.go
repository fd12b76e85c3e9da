// A filter in Go: keeps the records whose value contains the text in the variable MATCH.
package main

import (
	"bytes"
	"log"
	"os"

	"github.com/redpanda-data/redpanda/src/transform-sdk/go/transform"
)

func main() {
	match := []byte(os.Getenv("MATCH"))
	if len(match) == 0 {
		log.Fatal("the variable MATCH is not set")
	}
	transform.OnRecordWritten(func(event transform.WriteEvent, writer transform.RecordWriter) error {
		if !bytes.Contains(event.Record().Value, match) {
			return nil
		}
		return writer.Write(event.Record())
	})
}
