package folkmoot

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// DecodeError reports a stored value that does not fit the reader's type.
type DecodeError struct {
	Key      string // empty outside maps
	Revision int64  // of the write, or of the listing that contained it; for Leader, the token
	Err      error
}

func (e *DecodeError) Error() string {
	what := "the value"
	if e.Key != "" {
		what = fmt.Sprintf("key %q", e.Key)
	}
	return fmt.Sprintf("folkmoot: cannot decode %s at revision %d: %v; use another type or codec, or SkipUndecodable",
		what, e.Revision, e.Err)
}

// Unwrap returns the decoder's error.
func (e *DecodeError) Unwrap() error { return e.Err }

var (
	longNumber = regexp.MustCompile(`[0-9]{16}`)
	leadingTag = regexp.MustCompile(`^\{"\$(bytes|float|map|raw|error)":`)
	errNotUTF8 = errors.New("a string is not valid UTF-8: use folkmoot.Bytes")
)

// encode is json.Marshal, but refuses strings in which that would replace bytes.
func encode(value any) ([]byte, error) {
	data, err := json.Marshal(value)
	if hasReplacementCharacter(data) && hasInvalidText(reflect.ValueOf(value)) {
		return nil, errNotUTF8
	}
	return data, err
}

// hasReplacementCharacter finds U+FFFD in JSON. Whether it is escaped depends on the version of Go.
func hasReplacementCharacter(data []byte) bool {
	return bytes.Contains(data, []byte(`\ufffd`)) || bytes.Contains(data, []byte("\ufffd"))
}

// decode is json.Unmarshal, but rounds no integer in an interface, and reads no tagged value as
// an empty struct. Without data, it returns the zero value.
func decode[T any](data json.RawMessage, key string, revision int64) (value T, err error) {
	if len(data) == 0 {
		return value, nil
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	var fields map[string]json.RawMessage
	if leadingTag.Match(data) && json.Unmarshal(data, &fields) == nil && len(fields) == 1 {
		decoder.DisallowUnknownFields()
	}
	if longNumber.Match(data) {
		decoder.UseNumber()
		defer convertNumbers(reflect.ValueOf(&value))
	}
	if err := decoder.Decode(&value); err != nil {
		return value, &DecodeError{key, revision, err}
	}
	return value, nil
}

// convertNumbers replaces each json.Number in an interface with a float64, or with an integer if
// the float64 would be written back with other digits.
func convertNumbers(v reflect.Value) {
	switch {
	case implements[json.Unmarshaler](v) || implements[encoding.TextUnmarshaler](v):
	case v.Kind() == reflect.Interface && v.CanSet() && !v.IsNil() && v.Elem().Type() == reflect.TypeFor[json.Number]():
		text := v.Elem().String()
		f, _ := strconv.ParseFloat(text, 64)
		if isFloat(text) || strconv.FormatFloat(f, 'f', -1, 64) == text && -1e21 < f && f < 1e21 {
			v.Set(reflect.ValueOf(f))
		} else {
			v.Set(reflect.ValueOf(integer(text)))
		}
	case v.Kind() == reflect.Map:
		for _, key := range v.MapKeys() {
			item := reflect.New(v.Type().Elem()).Elem()
			item.Set(v.MapIndex(key))
			convertNumbers(item)
			v.SetMapIndex(key, item)
		}
	default:
		eachChild(v, convertNumbers)
	}
}

func isFloat(number string) bool { return strings.ContainsAny(number, ".eE") }

// integer returns the first of int64, uint64 and json.Number that holds these digits.
func integer(digits string) any {
	if n, err := strconv.ParseInt(digits, 10, 64); err == nil {
		return n
	}
	if n, err := strconv.ParseUint(digits, 10, 64); err == nil {
		return n
	}
	return json.Number(digits)
}

func hasInvalidText(v reflect.Value) (found bool) {
	if implements[json.Marshaler](v) || implements[encoding.TextMarshaler](v) {
		return false
	}
	eachChild(v, func(child reflect.Value) { found = found || hasInvalidText(child) })
	return found || v.Kind() == reflect.String && !utf8.ValidString(v.String())
}

func implements[I any](v reflect.Value) bool {
	return reflect.PointerTo(v.Type()).Implements(reflect.TypeFor[I]())
}

// eachChild visits the parts of a value that encoding/json sees.
func eachChild(v reflect.Value, visit func(reflect.Value)) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			visit(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			visit(v.Index(i))
		}
	case reflect.Map:
		for entry := v.MapRange(); entry.Next(); {
			visit(entry.Key())
			visit(entry.Value())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-" {
				visit(v.Field(i))
			}
		}
	}
}
