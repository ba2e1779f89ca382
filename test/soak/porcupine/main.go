// Checks a history of test/support/histories/history.ts with Porcupine. The argument names the model, the
// standard input has the operations as JSON, and the output is Ok, Illegal or Unknown.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// A nil Output is an unknown result, and a nil ReturnedAt an unknown outcome.
type operation struct {
	Key, Kind     string
	Input, Output any
	InvokedAt     int64
	ReturnedAt    *int64
}

func field(object any, name string) any { return object.(map[string]any)[name] }

// The state is the value of a row, or nil if the row does not exist.
func stepRegister(state, input, _ any) (bool, any) {
	op := input.(operation)
	if op.Kind == "read" {
		return field(op.Output, "value") == state, state
	}
	result, next := "ok", op.Input
	switch {
	case op.Kind == "insert" && state != nil:
		result, next = "exists", state
	case op.Kind == "delete" && state == nil:
		result = "absent"
	case op.Kind == "compare-and-set" && state != field(op.Input, "expected"):
		result, next = "differs", state
	case op.Kind == "compare-and-set":
		next = field(op.Input, "next")
	}
	return op.Output == nil || op.Output == result, next
}

// The state is a text with one item of the list on each line.
func stepList(state, input, _ any) (bool, any) {
	op := input.(operation)
	if op.Kind == "append" {
		return true, state.(string) + fmt.Sprintln(op.Input)
	}
	var read strings.Builder
	for _, item := range field(op.Output, "values").([]any) {
		fmt.Fprintln(&read, item)
	}
	return read.String() == state, state
}

var models = map[string]porcupine.Model{
	"register": {Init: func() any { return nil }, Step: stepRegister},
	"list":     {Init: func() any { return "" }, Step: stepList},
}

func main() {
	var history []operation
	if err := json.NewDecoder(os.Stdin).Decode(&history); err != nil {
		log.Fatal(err)
	}
	byKey := map[string][]porcupine.Operation{}
	for _, op := range history {
		end := int64(math.MaxInt64)
		if op.ReturnedAt != nil {
			end = *op.ReturnedAt
		}
		byKey[op.Key] = append(byKey[op.Key], porcupine.Operation{Input: op, Call: op.InvokedAt, Return: end})
	}
	for key, operations := range byKey {
		if result := porcupine.CheckOperationsTimeout(models[os.Args[1]], operations, time.Minute); result != porcupine.Ok {
			fmt.Printf("%s for key %s", result, key)
			return
		}
	}
	fmt.Print(porcupine.Ok)
}
