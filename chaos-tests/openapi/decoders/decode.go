// Reads lines of a type's name, a space and JSON. Decodes each with the generated type, and prints it as JSON again.
package main

import (
	"bufio"
	"encoding/json"
	"log"
	"os"
	"reflect"
	"strings"

	"example.com/shop/docent"
)

// responseTypes finds the types that the client's calls return, because Go cannot look a type up by its name.
func responseTypes() map[string]reflect.Type {
	types := map[string]reflect.Type{}
	for _, service := range reflect.VisibleFields(reflect.TypeOf(docent.APIClient{})) {
		for index := 0; index < service.Type.NumMethod(); index++ {
			method := service.Type.Method(index)
			if strings.HasSuffix(method.Name, "Execute") && method.Type.Out(0).Kind() == reflect.Pointer {
				result := method.Type.Out(0).Elem()
				types[result.Name()] = result
			}
		}
	}
	return types
}

func main() {
	types := responseTypes()
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		value := reflect.New(types[name]).Interface()
		if err := json.Unmarshal([]byte(text), value); err != nil {
			log.Fatal(name, ": ", err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(value); err != nil {
			log.Fatal(name, ": ", err)
		}
	}
}
