// Calls every function of an admin client once, by its name, and searches each result for errors and for expected values.

package main

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

type caller struct {
	admin  reflect.Value
	called map[string]bool
}

// The leaves of a function's results: errors, and `Field=value` for every other one.
type outcome struct {
	name    string
	results []reflect.Value
	errors  []string
	leaves  map[string]bool
}

func everyAdminCall(client, bootstrap, password, filled string) {
	script := everyCallOfFranz
	if client == "sarama" {
		script = everyCallOfSarama
	}
	c := &caller{called: map[string]bool{}}
	script(c, bootstrap, password, filled)
	for index := range c.admin.NumMethod() {
		name := c.admin.Type().Method(index).Name
		check(c.called[name], "%s was not called", name)
	}
}

// Fails for any error in the results.
func (c *caller) call(name string, arguments ...any) outcome {
	o := c.attempt(name, arguments)
	check(len(o.errors) == 0, "%s: %v", name, o.errors)
	return o
}

// Fails unless the results have an error with this text.
func (c *caller) refused(text string, name string, arguments ...any) {
	o := c.attempt(name, arguments)
	check(strings.Contains(strings.Join(o.errors, "\n"), text), "%s: the errors are %v, not %s", name, o.errors, text)
}

// Supplies the context, and converts the arguments. A nil is the zero value.
func (c *caller) attempt(name string, arguments []any) outcome {
	c.called[name] = true
	method := c.admin.MethodByName(name)
	check(method.IsValid(), "there is no function %s", name)
	kind := method.Type()
	if kind.NumIn() > 0 && kind.In(0) == reflect.TypeFor[context.Context]() {
		ctx, cancel := background()
		defer cancel()
		arguments = append([]any{ctx}, arguments...)
	}
	var values []reflect.Value
	for index, argument := range arguments {
		wanted := kind.In(min(index, kind.NumIn()-1))
		if kind.IsVariadic() && index >= kind.NumIn()-1 {
			wanted = wanted.Elem()
		}
		if argument == nil {
			values = append(values, reflect.Zero(wanted))
		} else {
			values = append(values, reflect.ValueOf(argument).Convert(wanted))
		}
	}
	o := outcome{name: name, results: method.Call(values), leaves: map[string]bool{}}
	for _, result := range o.results {
		o.visit("result", result)
	}
	return o
}

func (o *outcome) visit(field string, value reflect.Value) {
	if value.Type().Implements(reflect.TypeFor[error]()) {
		// Sarama's error codes are numbers, and 0 is none, also within an interface.
		if !value.IsZero() && !reflect.ValueOf(value.Interface()).IsZero() {
			o.errors = append(o.errors, fmt.Sprint(value))
		}
		return
	}
	switch value.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !value.IsNil() {
			o.visit(field, value.Elem())
		}
	case reflect.Struct:
		for index := range value.NumField() {
			if about := value.Type().Field(index); about.IsExported() {
				o.visit(about.Name, value.Field(index))
			}
		}
	case reflect.Slice:
		for index := range value.Len() {
			o.visit(field, value.Index(index))
		}
	case reflect.Map:
		for key, item := range value.Seq2() {
			o.visit("key", key)
			o.visit(field, item)
		}
	default:
		o.leaves[fmt.Sprintf("%s=%v", field, value)] = true
	}
}

func (o outcome) has(leaves ...string) outcome {
	for _, leaf := range leaves {
		check(o.leaves[leaf], "%s: %s is not in %v", o.name, leaf, slices.Sorted(maps.Keys(o.leaves)))
	}
	return o
}

func first[T any](o outcome) T {
	return o.results[0].Interface().(T)
}
