// franz-go's registry client against the registry whose URL is the argument.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"

	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func equal(got, want any) {
	if !reflect.DeepEqual(got, want) {
		log.Panicf("got %v, want %v", got, want)
	}
}

func code(err error) int {
	var response *sr.ResponseError
	if !errors.As(err, &response) {
		log.Panicf("got %v, want a response", err)
	}
	return response.ErrorCode
}

func main() {
	ctx := context.Background()
	client := must(sr.NewClient(sr.URLs(os.Args[1])))
	unit := sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message Unit {}`}
	equal(must(client.CreateSchema(ctx, "plant/unit.proto", unit)).Version, 1)
	reading := sr.Schema{
		Type:       sr.TypeProtobuf,
		Schema:     `syntax = "proto3"; import "unit.proto"; message Reading { Unit unit = 1; }`,
		References: []sr.SchemaReference{{Name: "unit.proto", Subject: "plant/unit.proto", Version: 1}},
	}
	created := must(client.CreateSchema(ctx, "t-value", reading))
	equal(must(client.SchemaByID(ctx, created.ID)), reading)
	equal(must(client.LookupSchema(ctx, "t-value", reading)), created)
	equal(must(client.SchemaByVersion(ctx, "t-value", -1)), created)
	equal(must(client.SchemaTextByID(ctx, created.ID)), reading.Schema)
	equal(must(client.SchemaReferences(ctx, "plant/unit.proto", 1)), []sr.SubjectSchema{created})
	equal(len(must(client.AllSchemas(ctx))), 2)
	equal(len(must(client.SupportedTypes(ctx))), 3)
	equal(must(client.CheckCompatibility(ctx, "t-value", -1, unit)).Is, false)

	level := sr.SetCompatibility{Level: sr.CompatFullTransitive}
	equal(client.SetCompatibility(ctx, level, "t-value")[0].Err, nil)
	equal(client.Compatibility(ctx, "t-value")[0].Level, sr.CompatFullTransitive)
	equal(client.ResetCompatibility(ctx, "t-value")[0].Err, nil)
	equal(client.SetMode(ctx, sr.ModeImport, "old")[0].Mode, sr.ModeImport)
	imported := must(client.CreateSchemaWithIDAndVersion(ctx, "old", sr.Schema{Schema: `"int"`}, 7, 3))
	equal([]int{imported.ID, imported.Version}, []int{7, 3})

	_, err := client.DeleteSubject(ctx, "plant/unit.proto", sr.SoftDelete)
	equal(code(err), 42206)
	equal(must(client.DeleteSubject(ctx, "t-value", sr.SoftDelete)), []int{1})
	equal(len(must(client.Subjects(sr.WithParams(ctx, sr.ShowDeleted)))), 3)
	equal(must(client.DeleteSubject(ctx, "t-value", sr.HardDelete)), []int{1})
	_, err = client.SchemaByID(ctx, created.ID)
	equal(code(err), 40403)
	fmt.Println("passed")
}
