package main

import (
	"context"
	"errors"
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"
)

func equal(found, expected any, what string) {
	check(reflect.DeepEqual(found, expected), "%s: found %+v, expected %+v", what, found, expected)
}

// The value of a call that must succeed.
func must[T any](value T, err error) T {
	ok(err, "a call to the registry")
	return value
}

func refusedWith(err error, expected *sr.Error) {
	var response *sr.ResponseError
	check(errors.As(err, &response) && response.ErrorCode == int(expected.Code), "%v in place of %s", err, expected.Name)
}

// Each call of franz-go's client of registries, except those for contexts.
func withRegistry(urls string) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cl := must(sr.NewClient(sr.URLs(strings.Split(urls, ",")...)))
	check(len(must(cl.SupportedTypes(ctx))) == 3, "three types")

	const shared = "common/money.proto"
	money := must(cl.CreateSchema(ctx, shared, sr.Schema{
		Type:   sr.TypeProtobuf,
		Schema: `syntax = "proto3"; package common; message Money { int64 cents = 1; }`,
	}))
	invoice := func(fields string) sr.Schema {
		return sr.Schema{
			Type:       sr.TypeProtobuf,
			Schema:     `syntax = "proto3"; import "common/money.proto"; message Invoice { ` + fields + ` }`,
			References: []sr.SchemaReference{{Name: shared, Subject: shared, Version: 1}},
		}
	}
	const subject = "invoices-value"
	first := must(cl.CreateSchema(ctx, subject, invoice("common.Money total = 1;")))
	second := must(cl.CreateSchema(ctx, subject, invoice("common.Money total = 1; string payer = 2;")))
	equal([]int{money.Version, first.Version, second.Version}, []int{1, 1, 2}, "versions")
	equal(must(cl.LookupSchema(ctx, subject, invoice("common.Money   total=1;"))), first, "a look-up")
	equal(must(cl.SchemaByVersion(ctx, subject, -1)), second, "the latest version")
	equal(must(cl.SchemaByID(ctx, first.ID)), first.Schema, "by id")
	equal(must(cl.SchemaByGUID(ctx, first.GUID)).Schema, first.Schema, "by GUID")
	equal(must(cl.SchemaTextByID(ctx, first.ID)), first.Schema.Schema, "the text by id")
	equal(must(cl.SchemaTextByVersion(ctx, subject, 2)), second.Schema.Schema, "the text by version")
	equal(must(cl.SubjectsByID(ctx, money.ID)), []string{shared}, "subjects by id")
	equal(must(cl.Schemas(ctx, subject)), []sr.SubjectSchema{first, second}, "a subject's schemas")
	equal(len(must(cl.SchemaReferences(ctx, shared, 1))), 2, "referring schemas")
	equal(must(cl.AllSchemas(sr.WithParams(ctx, sr.LatestOnly, sr.SubjectPrefix("inv")))), []sr.SubjectSchema{second}, "the list")
	equal(must(cl.Subjects(sr.WithParams(ctx, sr.Offset(1), sr.Limit(1)))), []string{subject}, "a page")

	retyped := invoice("common.Money total = 1; double payer = 2;")
	verdict := must(cl.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -1, retyped))
	check(!verdict.Is && strings.Contains(strings.Join(verdict.Messages, " "), "payer"), "the verdict is %+v", verdict)
	check(must(cl.CheckCompatibility(ctx, subject, 1, retyped)).Is, "version 1 lacks the field")
	_, err := cl.CreateSchema(ctx, subject, retyped)
	refusedWith(err, sr.ErrIncompatibleSchema)

	refusedWith(cl.Compatibility(ctx, subject)[0].Err, sr.ErrSubjectLevelCompatibilityNotConfigured)
	equal(cl.Compatibility(sr.WithParams(ctx, sr.DefaultToGlobal), subject)[0].Level, sr.CompatBackward, "the default level")
	for _, results := range [][]sr.CompatibilityResult{
		cl.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject),
		cl.Compatibility(ctx, subject),
		cl.ResetCompatibility(ctx, subject),
	} {
		equal(results, []sr.CompatibilityResult{{Subject: subject, Level: sr.CompatNone}}, "a level")
	}

	const imported = "imported-value"
	equal(cl.SetMode(ctx, sr.ModeImport, imported), []sr.ModeResult{{Subject: imported, Mode: sr.ModeImport}}, "a mode")
	note := sr.Schema{Type: sr.TypeJSON, Schema: `{ "type" : "object" }`}
	created := must(cl.CreateSchemaWithIDAndVersion(ctx, imported, note, 500, 7))
	equal([]any{created.ID, created.Version, created.Schema.Schema}, []any{500, 7, note.Schema}, "an import")
	_, err = cl.RegisterSchema(ctx, imported, sr.Schema{Schema: `"int"`}, money.ID, 8)
	refusedWith(err, sr.ErrOperationNotPermitted)
	ok(cl.ResetMode(ctx, imported)[0].Err, "the mode is reset")
	equal(cl.Mode(ctx)[0].Mode, sr.ModeReadWrite, "the global mode")
	check(must(cl.RegisterSchema(ctx, "next-value", sr.Schema{Schema: `"int"`}, -1, -1)) > 500, "ids continue after the import")

	refusedWith(cl.DeleteSchema(ctx, shared, 1, sr.SoftDelete), sr.ErrReferenceExists)
	refusedWith(cl.DeleteSchema(ctx, subject, 2, sr.HardDelete), sr.ErrSchemaVersionNotSoftDeleted)
	ok(cl.DeleteSchema(ctx, subject, 2, sr.SoftDelete), "a soft deletion")
	equal(must(cl.SubjectVersions(ctx, subject)), []int{1}, "live versions")
	equal(must(cl.SubjectVersions(sr.WithParams(ctx, sr.ShowDeleted), subject)), []int{1, 2}, "all versions")
	must(cl.DeleteSubject(ctx, subject, sr.SoftDelete))
	equal(must(cl.DeleteSubject(ctx, subject, sr.HardDelete)), []int{1, 2}, "deleted versions")
	_, err = cl.SchemaByID(ctx, first.ID)
	refusedWith(err, sr.ErrSchemaNotFound)
}
