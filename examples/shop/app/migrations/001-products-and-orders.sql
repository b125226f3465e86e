CREATE TABLE products (
    id serial PRIMARY KEY,
    name text NOT NULL
);
CREATE TABLE orders (
    id bigserial PRIMARY KEY,
    product_id integer NOT NULL REFERENCES products,
    ordered_at timestamptz NOT NULL DEFAULT now()
);
INSERT INTO products (name) VALUES ('Honey'), ('Candles');
