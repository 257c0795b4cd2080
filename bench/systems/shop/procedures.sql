-- The writes of the shop as stored procedures. Each locks the most contended row as late as it can.

create function new_order(buyer_district bigint, buyer_id bigint, ids bigint[], counts bigint[])
returns bigint language plpgsql as $$
declare
  buyer record; rate bigint; order_number bigint; total bigint := 0;
  price bigint; prices bigint[]; place text; places text[];
begin
  select mail, discount into strict buyer from customers where id = buyer_id;
  for i in 1 .. cardinality(ids) loop
    select cents * counts[i] into strict price from items where id = ids[i];
    update stock
      set quantity = quantity - counts[i] + case when quantity < counts[i] + 10 then 91 else 0 end,
        sold = sold + counts[i], orders = orders + 1
      where id = ids[i] returning shelf into place;
    prices[i] := price;
    places[i] := place;
    total := total + price;
  end loop;
  update districts set next_order = next_order + 1 where id = buyer_district
    returning next_order - 1, tax into order_number, rate;
  total := total * (100 + rate - buyer.discount) / 100;
  insert into lines select buyer_district, order_number, o - 1, i, q, p, s
    from unnest(ids, counts, prices, places) with ordinality as wanted(i, q, p, s, o);
  insert into orders values (buyer_district, order_number, buyer_id, now(), cardinality(ids), total, 'new');
  insert into outbox values (default, buyer.mail, order_number, total);
  return total;
end $$;

create function transfer(key uuid, payer bigint, payee bigint, clerk bigint, branch bigint, amount bigint)
returns bigint language plpgsql as $$
declare rest bigint;
begin
  -- Accounts are locked in the order of their keys, which prevents deadlocks.
  if payee < payer then update accounts set cents = cents + amount where id = payee; end if;
  update accounts set cents = cents - amount where id = payer returning cents into rest;
  if payee > payer then update accounts set cents = cents + amount where id = payee; end if;
  insert into history values (key, payer, payee, clerk, amount, now());
  update tellers set cents = cents + amount where id = clerk;
  update branches set cents = cents + amount where id = branch;
  return rest;
end $$;
