"""The types of user data: their schemas, their compatibility between programs, and lossless encoding.

The package uses these words:

- A *record* is a class with fields, such as a dataclass, a msgspec struct or a pydantic model.
- A *program* or *release* is one edition of the user's code. "Release 0.6.0" means one of totora.
- A *mark* ties a change to a *version* of the program, as `since=2` or `added={"note": 2}` does.
- The version *in force* is the one that the cluster has activated. Changes with a later mark cannot be used yet.
- The *baseline* is the earliest version that a program can still execute.
- The *first name* of a field is its name before any renaming. Stored data keeps that name.
- A *catalog* has the schemas of all commands and stored data of a program.
- An *addition* is a new object, command or field without a mark. A *closed* record refuses unknown fields.
- *Rules* are totora's own feature levels.

It has these modules:

- `additions`: what one release may add to another without a mark, where commands run once.
- `analyses`: keeps the result of analysing a type, because the start of a node asks about each type many times.
- `annotations`: reads annotations without msgspec, for what `msgspec.inspect` does not report or does not survive.
- `bytecode`: reads the instructions of functions.
- `catalog`: the schemas of everything that a program stores.
- `changes`: finds what differs between a value and the copy that its receiver decodes.
- `compatibility`: decides whether stored values keep their meaning with a new schema.
- `conflicts`: a change of a program that its stored data does not allow, and the declarations that would allow it.
- `contents`: the data in a value, in a form that can be compared without running any `__eq__` of the user.
- `copies`: copies of arguments, for calls that are encoded or executed after they were made.
- `declarations`: digests of what a release declares about its stored data.
- `decoding`: decoders for the types of the user.
- `defaults`: the defaults of fields, in the form in which schemas store and compare them.
- `depth`: the limit for the nesting of new values, which is the same on every version of Python.
- `entry_types`: the types of a cluster's log entries, which nodes, clients and data directories compare.
- `evolution`: declares how a record or an enum has changed between the versions of a program.
- `exact`: recognizes the usual values that are read back as they are, without decoding them.
- `field_types`: translates the annotation of a field of a pydantic model to one that msgspec supports.
- `fitting`: writes a value so that a program with another type reads the same.
- `frozen_time`: recognizes the classes with which freezegun replaces dates and times.
- `generics`: replaces the type variables of generic classes by the types that a class uses for them.
- `hints`: resolves the annotations of users, and finds the types in them that msgspec cannot encode.
- `hook_reader`: reads from the code of a record's hooks and default factories what their results alone cannot tell.
- `interface`: the calls of one release, as callers and nodes describe them to each other.
- `json_comparison`: checks that the JSON data of a decoded value means the same as the data that was given.
- `json_places`: a position in a type, which writes its values as JSON data, and reshapes such data for MessagePack.
- `json_scalars`: parses JSON that a person wrote, and converts the single values that JSON lacks.
- `json_values`: converts the values of one type to JSON and back, without loss.
- `lossless`: checks for values that would lose data when they are encoded and decoded again.
- `lost_parts`: finds what a value would lose, although it can be encoded and decoded.
- `matching`: whether one release understands the values of another, by their names and types.
- `method_matching`: the same for the commands of SQLite methods, which allow more differences.
- `migration_history`: which migrations have run on some data.
- `model_unions`: unions that contain pydantic models.
- `model_validation`: passes a decoded pydantic model through its validators, for data that a person wrote.
- `models`: the fields of pydantic 2 models, and their encoding.
- `new_forms`: the newer forms of annotations that msgspec neither supports nor refuses, such as recursive aliases.
- `record_code`: what the user's own code does to one record when it is decoded.
- `record_pairs`: which field of a record replaces which field of its former type, and so which fields are new.
- `renames`: guesses what the fields or attributes that are gone have become.
- `schema`: a description of how the values of a type are encoded, and of what they mean.
- `schema_reader`: creates the schema of a type annotation, and checks the declarations of its classes.
- `signatures`: reads the signatures and annotations of users' code, without requiring that the names in them exist.
- `sizes`: refuses a value that is far too large, before it is encoded or copied.
- `translation`: translates encoded values between the classes of a program and their stored form.
- `type_info`: the walker over type annotations, and the fields of records.
- `upgrade`: decides whether a program may use the data of another one, and says what to declare otherwise.
- `value_forms`: the encoded form of the values of a dictionary, a set or a queue.
- `wide_values`: integers beyond 64 bits, and texts with lone surrogates.
"""
