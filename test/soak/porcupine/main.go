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

func registerModel([]porcupine.Operation) porcupine.Model {
	return porcupine.Model{Init: func() any { return nil }, Step: stepRegister}
}

// Returns the list that a read has seen, with one item on each line.
func listOf(read operation) string {
	var text strings.Builder
	for _, item := range field(read.Output, "values").([]any) {
		fmt.Fprintln(&text, item)
	}
	return text.String()
}

// The state is a text like that of listOf. A list only grows, so an append that departs from the
// longest read is rejected at once. Otherwise Porcupine tries every order of concurrent appends.
func listModel(history []porcupine.Operation) porcupine.Model {
	longest := ""
	for _, each := range history {
		if op := each.Input.(operation); op.Kind == "read" && len(listOf(op)) > len(longest) {
			longest = listOf(op)
		}
	}
	step := func(state, input, _ any) (bool, any) {
		op := input.(operation)
		if op.Kind == "read" {
			return listOf(op) == state, state
		}
		next := state.(string) + fmt.Sprintln(op.Input)
		if strings.HasPrefix(state.(string), longest) {
			return true, longest + "items that no read has seen"
		}
		return strings.HasPrefix(longest, next), next
	}
	return porcupine.Model{Init: func() any { return "" }, Step: step}
}

var models = map[string]func([]porcupine.Operation) porcupine.Model{
	"register": registerModel,
	"list":     listModel,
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
		model := models[os.Args[1]](operations)
		if result := porcupine.CheckOperationsTimeout(model, operations, time.Minute); result != porcupine.Ok {
			fmt.Printf("%s for key %s", result, key)
			return
		}
	}
	fmt.Print(porcupine.Ok)
}
